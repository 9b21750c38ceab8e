//! The HTTP layer: the server, access control, and the static files.

mod access_policy;
mod assets;
mod audit;
mod connections;
mod login_throttle;
mod query_string;
mod response;
mod server;
mod users;
mod users_file;
mod write_timeout;

pub(crate) use access_policy::{AccessPolicy, SignOnProxy};
pub(crate) use query_string::QueryString;
pub(crate) use server::HttpServer;
pub(crate) use users::Users;

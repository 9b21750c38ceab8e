//! Requests of browsers: the server, the rules for requests, and the files of the pages.

mod answer;
mod attempts;
mod audit;
mod browsers;
mod gate;
mod hurried;
mod query_string;
mod server;
mod users;
mod users_file;
mod web;

pub(crate) use gate::{Gate, SignOnProxy};
pub(crate) use query_string::QueryString;
pub(crate) use server::Server;
pub(crate) use users::Users;

//! Registers this broker and its topics at the name servers.

mod body;
pub(crate) mod group_report;
mod name_claim;
mod outage;
mod registrar;
mod routes;
mod wait_report;

pub(crate) use name_claim::NameClaim;
pub(crate) use registrar::{Registrar, RegistrarParts};
pub(crate) use routes::Routes;
pub(crate) use wait_report::keep_reporting_waits;

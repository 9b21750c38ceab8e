//! Registers this broker and its topics at the name servers.

mod body;
pub(crate) mod group_report;
mod name_claim;
mod outage;
mod registrar;
mod topic_route_cache;
mod wait_report;

pub(crate) use name_claim::NameClaim;
pub(crate) use registrar::{Registrar, RegistrarParts};
pub(crate) use topic_route_cache::TopicRouteCache;
pub(crate) use wait_report::run_wait_reports;

//! Transactional messages: a producer sends a half message, does its own work, and then commits the message or rolls it back. The
//! broker checks back with producers that do neither.
//!
//! `life` has the states of a transaction, and `table` changes them as it follows the log. `message` stores a half message in
//! RMQ_SYS_TRANS_HALF_TOPIC, and `end` ends its transaction for any protocol. `service` checks back with producers, `parking` keeps
//! the transactions that stay undecided, and `moves` takes them and the open ones out of retention's way.

mod backlog;
mod catch_up;
mod end;
mod feature;
mod followers;
mod grace;
mod halves;
mod java;
mod kept_checks;
mod late_commits;
mod life;
mod moves;
mod named_half;
mod op_message;
mod parking;
mod questions;
mod requests;
mod rounds;
mod service;
mod stand_ins;
mod table;
mod table_file;

pub(crate) use end::Transactions;
pub(crate) use feature::TransactionFeature;
pub(crate) use followers::follow;
pub(crate) use java::{GIVEN_UP_WITHIN_MS, GROUP as JAVA_GROUP, identity, is_copy};
pub(crate) use moves::began_ms;
pub(crate) use named_half::EXACT_ID;
pub(crate) use op_message::halves as listed_halves;
pub(crate) use questions::Questions;
pub(crate) use requests::rows;
pub(crate) use service::CheckService;
pub use table::TransactionTable;

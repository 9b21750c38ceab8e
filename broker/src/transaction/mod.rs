//! Transactional messages: a producer sends a half message, runs its local transaction, and then commits the message or
//! rolls it back. The broker sends transaction checks to producers that do neither.
//!
//! `state` defines a transaction's states, and `table` updates them from the log. `produce` stores a half message in
//! RMQ_SYS_TRANS_HALF_TOPIC, and `service` ends its transaction for any protocol. `check_service` runs the checks,
//! `parking` handles transactions that stay undecided, and `moves` copies undecided ones forward so that retention can
//! proceed.

mod catch_up;
mod check_backlog;
mod check_history;
mod check_relay;
mod check_schedule;
mod check_service;
mod checker;
mod feature;
mod half_identity;
mod half_message_set;
mod java;
mod late_commits;
mod op_message;
mod pending_checks;
mod requests;
mod service;
mod state;
mod table;

pub(crate) use check_relay::start_check_relay;
pub(crate) use check_service::CheckService;
pub(crate) use checker::TransactionChecker;
pub(crate) use feature::TransactionFeature;
pub(crate) use half_identity::EXACT_ID_FIELD;
pub(crate) use java::{ROCKETMQ_CHECK_GROUP, ROCKETMQ_CHECK_WINDOW_MS, identity, is_rocketmq_check_copy};
pub(crate) use op_message::listed_offsets;
pub(crate) use requests::handlers;
pub(crate) use service::TransactionService;
pub(crate) use service::moves::start_time_ms;
pub use table::TransactionTable;

//! The broker: accepts messages, stores them, and delivers them.
//!
//! Each subject has a folder (`topic`, `consumer_group`, `consumer_offset`, `message`, `delay`, `timer`, `client`) with its table,
//! its rules and its requests. `log`, a crate of its own, stores all of their changes, in the classic modes or as a replica of a
//! Raft group. `request` finds the handler for each request. `feature` says what a feature brings with it. `parts` puts them together.

mod admin;
mod auth;
mod broker;
mod callbacks;
mod catch_up;
pub mod client;
mod clock_advance;
mod command;
pub mod config;
pub mod consumer_group;
pub mod consumer_offset;
pub mod delay;
mod delivery;
mod error;
mod feature;
mod forced_recovery;
mod grpc;
mod health;
mod held;
mod import_command;
mod initial_offset;
mod lifecycle;
mod lite;
pub mod message;
mod metrics;
mod migrations;
mod name_server;
mod parts;
mod pin;
mod pop;
mod proxy;
mod proxy_command;
mod proxy_file;
mod rehearsal;
mod remote_host_check;
mod request;
mod restore_backup;
mod restore_command;
mod shared_config;
mod start;
pub mod stats;
mod test_broker;
#[cfg(test)]
mod test_support;
mod tiered;
pub mod timer;
pub mod topic;
pub mod transaction;

use broker_log as log;
use broker_log::{state, store_config};

pub use broker::{Broker, StartParams, run};
pub use broker_log::{LogError, ReplicaError};
pub use command::run_command;
pub use config::Config;
pub use error::{BrokerError, RecallRejection, RedeliveryRejection, TimerRejection};
pub use forced_recovery::{RecoveryError, RecoveryOptions, force_recovery};
pub use parts::BrokerParts;
pub use proxy::Proxy;
pub use proxy_command::run_proxy_command;
pub use restore_command::{RestoreError, restore_store};
pub use store_dir::{ForeignStore, StoreRefusal};
pub use test_broker::TestBroker;

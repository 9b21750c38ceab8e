//! The name server: a route table and its housekeeping.
//!
//! Brokers register here every 30 seconds, and clients look up the queues of a topic. Everything but the small KV
//! configuration and the records of the broker names lives in memory and is rebuilt from registrations; name servers
//! never talk to each other. The rules are in [`RouteTable`], which has no I/O and no clock; [`NameServer`] supplies
//! both.

mod address_server;
mod command;
mod config;
mod departures;
mod error;
mod forgotten_brokers;
mod guard;
mod known_names;
mod kv_config;
mod metrics;
mod name_server;
mod other_machines;
mod placeholders;
mod reachability;
mod requests;
mod route_cache;
mod route_table;
mod state;
mod waiting_replicas;

pub use command::run_command;
pub use config::{Config, INERT_KEYS, MetricsExporter, NamesrvConfig, NettyServerConfig};
pub use error::{NameTaken, NamesrvError, RequestError};
pub use kv_config::{KvConfig, Namespace, ORDER_TOPIC_CONFIG};
pub use metrics::REQUESTS;
pub use name_server::{NameServer, run};
pub use requests::RAFT_GROUP;
pub use route_cache::{RouteCache, RouteVariant};
pub use route_table::advertised::{AdvertisedAddresses, RouteAudience};
pub use route_table::name_snapshot::NameSnapshot;
pub use route_table::registration::{MasterAddresses, Registration, RegistrationResult};
pub use route_table::removal::Removal;
pub use route_table::route::retain_zone;
pub use route_table::topics::UnitTopics;
pub use route_table::{
    BrokerAddress, DEFAULT_HEARTBEAT_TIMEOUT, MASTER_ID, MinIdChange, RouteRules, RouteTable, TopicQueues,
};

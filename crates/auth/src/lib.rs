//! Authentication and authorization: signatures, users and policies of RocketMQ 5, accounts of RocketMQ 4.
//!
//! Pure functions over values, without sockets, files or clocks. Decisions are RocketMQ's, 5.5.0 for policies and 4.9.7 for
//! accounts; `interop` compares both with RocketMQ itself. Always true: secrets are compared
//! in constant time, and no error and no `Debug` shows one.

mod account_changes;
mod action;
mod attempts;
mod error;
mod hosts;
mod migration;
mod peer_proof;
mod permission;
mod plain;
mod policy;
mod requested;
mod resource;
mod signature;
mod tools_file;
mod user;
mod yaml;

pub use account_changes::account_changes;
pub use action::{Action, Actions};
pub use attempts::Attempts;
pub use error::{AuthError, is_denial, is_refusal};
pub use hosts::{HostPattern, HostRange};
pub use peer_proof::{Challenge, PeerPasswords, Side, Statement, Transcript};
pub use permission::{Permission, StoredMessage, is_administration, permission, stored_message};
pub use plain::{Account, PlainAcl, Right};
pub use policy::{Acl, Decision, Policy, PolicyEntry, PolicyType};
pub use requested::{Requested, requested, topic_requested};
pub use resource::{Resource, ResourcePattern, ResourceType};
pub use signature::{ACCESS_KEY, Credentials, KeyId, Proof, SIGNATURE, SigningKey};
pub use user::{User, UserType};

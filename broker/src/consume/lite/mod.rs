//! Lite groups: consumers subscribe to lite topics, and one receive takes messages from any of them.
//!
//! A lite topic is a single queue under a parent topic, stored as a light queue (LMQ). A *session* is one group's state in one
//! lite topic: its progress, subscribers and unacked delivery. Sessions are replicated through the log
//! (docs/design/consumers.md#ordered-groups-and-lite-groups).

mod change;
mod claim;
mod dispatch;
mod encoding;
mod feature;
mod group_state;
mod service;
mod session;
mod table;

pub(crate) use feature::LiteFeature;
pub(crate) use service::acknowledge::wrap_pop_handler;
pub(crate) use service::expiry::delete_lite_topics;
pub(crate) use service::receive::{TAG_EXPRESSION_FIELD, undo};
pub(crate) use service::{LiteParts, LiteService};

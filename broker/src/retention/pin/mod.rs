//! Waiting messages set a floor for retention, and move forward in the log when retention wants their segments (docs/design/retention.md#what-pins-the-log).
//!
//! Each feature says where its first waiting message lies, on every broker. On the leader, `mover` counts the waiting bytes of
//! each segment, `plan` decides how many segments are worth clearing, and each feature moves its own messages. `unread` finds
//! the messages that only outlive their expiry, and never move.

mod mover;
mod plan;
mod retention_pin;
mod unread;

pub(crate) use mover::{MoverParts, start};
pub(crate) use retention_pin::RetentionPin;
pub(crate) use unread::UnreadTracker;

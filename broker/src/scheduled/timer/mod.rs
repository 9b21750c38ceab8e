//! Delays of any length: messages with a delivery time, and their recall.
//!
//! Such a message is stored in `rmq_sys_wheel_timer`, as in RocketMQ. Only the queue of this topic is authoritative. Every broker
//! with a copy of the log reads it into a [`TimerStore`](timer::TimerStore) of its own, sorted by due time, so that a new leader
//! can continue at once. The leader delivers due messages, and then records the delivery in the same queue (`entry`). When a
//! waiting message pins an old segment, the leader copies it to the queue's end (`refresh`).

mod delivery;
mod entry;
mod feature;
mod pending;
mod progress;
mod queue_reader;
mod recall;
mod rocketmq_checkpoint;
mod service;
mod timer_move;

pub(crate) use feature::TimerFeature;
pub(crate) use pending::PendingTimers;
pub use progress::{TimerProgress, TimerStats};
pub(crate) use recall::{RecallService, handlers};
pub(crate) use service::{TimerParts, start};

//! Where a consumer is, and whether that can be trusted: offsets, open deliveries, leases, receipts and loss epochs.
//!
//! Nothing here does I/O, takes a lock or reads a clock. Time is an argument, and every result is a value.

mod answer;
mod attempts;
mod consumption;
mod deliveries;
mod epochs;
mod fifo;
mod holder;
mod lag;
mod leases;
mod ordered;
mod persisted;
mod receipt;
mod receives;
mod resets;
pub mod session;

pub use answer::{Answer, Answered};
pub use attempts::{AttemptKey, Attempts, RETURNED_AFTER_MS, Repeat, Repeated, Sent};
pub use consumption::Consumption;
pub use deliveries::{Claim, Deliveries, Delivery, Known, OPEN_MAX};
pub use epochs::{Epochs, LossChange, Membership, NamedOffset, Provenance, Seen};
pub use fifo::FifoQueue;
pub use holder::Holder;
pub use lag::{Lag, QueuePosition};
pub use leases::{LEASE_MS, LEASES_MAX, Leases, RENEWED_MS_MAX};
pub use ordered::{COUNT_MAX, OrderedDelivery, OrderedMessage};
pub use persisted::{
    ChangeBatch, Difference, PIECES_PER_CHANGE, Persisted, PersistedDeliveries, PersistedQueues, PopChange,
    QueueName,
};
pub use receipt::{DeliveryId, ORDERED, Receipt, revive_queue};
pub use receives::{ReceiveId, Receives};
pub use resets::{ResetStep, Resets};

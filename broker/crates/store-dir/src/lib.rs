//! Exclusive ownership of a store's directory: lock, inspect, decide, write
//! (docs/design/membership.md#who-owns-a-store).
//!
//! [`StoreDir::lock`] takes the lock and reads the [`StoreFacts`]. [`decide`] maps them and an [`OpenPurpose`] to a
//! [`StoreRefusal`] or a [`StorePlan`]. [`StoreDir::own`] returns the [`OwnedStore`] that every writer needs.
//! Invariant: a refused store is unmodified.

mod decision;
mod error;
mod facts;
mod foreign_store;
mod half_store;
pub mod marker;
mod origin;
mod overlay;
mod owner;
mod permissions;
mod purpose;

pub use decision::{StorePlan, decide};
pub use error::{ForeignStore, StoreRefusal};
pub use facts::{StoreEntry, StoreFacts, StoreUsage};
pub use half_store::HalfStore;
pub use origin::{StoreProvenance, TieredOrigin};
pub use overlay::OverlayDisk;
pub use owner::identity::{IdOrigin, StoreId, saved_broker_name};
pub use owner::{OwnedStore, StoreDir};
pub use purpose::{OpenPurpose, ReplicaIdentity, RestoreSource, ServeMode};

//! Exclusive ownership of a store's directory: lock, inspect, decide, write
//! (docs/design/membership.md#who-owns-a-store).
//!
//! [`LockedStoreDir::lock`] takes the lock and reads the [`StoreFacts`]. [`decide`] maps them and an [`OpenPurpose`] to a
//! [`StoreRefusal`] or a [`StorePlan`]. [`LockedStoreDir::own`] returns the [`WritableStoreDir`] that every writer needs.
//! Invariant: a refused store is unmodified.

mod decision;
mod error;
mod facts;
pub mod marker;
mod origin;
mod overlay;
mod owner;
mod partial_store;
mod permissions;
mod purpose;
mod unservable_store;

pub use decision::{StorePlan, decide};
pub use error::{StoreRefusal, UnservableStore};
pub use facts::{StoreEntry, StoreFacts, StoreLifeStage};
pub use origin::{StoreProvenance, TieredOrigin};
pub use overlay::OverlayDisk;
pub use owner::identity::{IdOrigin, StoreId, saved_broker_name};
pub use owner::{LockedStoreDir, WritableStoreDir};
pub use partial_store::PartialStore;
pub use purpose::{OpenPurpose, ReplicaIdentity, RestoreSource, ServeMode};

//! Tiered storage: finished segments of the log as objects in a bucket (docs/design/retention.md#tiered-storage).
//!
//! An object has the messages of one segment, sorted by queue, and an index at its end. The [`Catalog`], which is
//! replicated through the broker's log, lists the live objects. Every byte read from a bucket is verified by a chain of
//! checksums that starts in the catalog.

mod block;
mod build;
mod cache;
mod catalog;
mod error;
mod executor;
mod expiry_scan;
pub mod grace;
#[cfg(test)]
mod history_tests;
mod layout;
mod manifest;
mod object_list;
mod object_store;
mod read_ahead;
mod reader;
pub mod restore;
mod retention;
pub mod undelete;
mod writer;

pub use build::{rewrite, upload};
pub use catalog::{Catalog, CatalogChange, QueueSpan, QueueSpans, SegmentObject};
pub use error::TieredError;
pub use executor::TieredExecutor;
pub use expiry_scan::{ExpiryBatch, ExpiryParams, ExpiryScan};
pub use layout::QueueSummary;
pub use manifest::{ManifestName, TieredManifest};
pub use object_list::{ListPage, ObjectList};
pub use object_store::index_copies::IndexCopyState;
pub use object_store::pages::{ListDiff, ListEdit};
pub use object_store::{BucketMetrics, ObjectStore};
pub use reader::{TieredMode, TieredReader, TieredReaderConfig};
pub use retention::TieredRetention;

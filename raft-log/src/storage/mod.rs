//! The log on this machine's disk: entries in segments, and the small files beside them.
//!
//! It knows neither openraft nor the network. Entries, votes and members are plain types of its own. A caller that needs the
//! log's durable end passes a callback.

pub(crate) mod append_plan;
pub(crate) mod background_io;
pub(crate) mod batch;
pub(crate) mod codec;
pub(crate) mod entry;
pub(crate) mod entry_header;
pub(crate) mod flush;
pub(crate) mod index;
pub(crate) mod log;
pub(crate) mod manifest;
pub(crate) mod members;
pub(crate) mod pending_writes;
pub(crate) mod recovery;
pub(crate) mod segment_scanner;
pub(crate) mod slot_file;
pub(crate) mod snapshots;
pub(crate) mod stamper;
pub(crate) mod vote;

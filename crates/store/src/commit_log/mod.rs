//! The commit log: the append path and sequential reading.

mod append_queue;
mod append_window;
mod appender;
mod corruption;
pub(crate) mod dispatch;
mod entry_verifier;
mod flush_marker;
mod light_records;
mod log_files;
mod log_reader;
mod page_checksums;
mod pending_sends;
mod put;
mod record;
pub(crate) mod store_times;

pub(crate) use append_queue::{AppendQueue, AppendRequest, AppendedBy, RawCallback};
pub(crate) use append_window::AppendWindow;
pub(crate) use appender::{AppendWork, CommitLogAppender, append_inline, close};
pub(crate) use corruption::{has_missing_write, next_record_after};
pub(crate) use entry_verifier::{Enclosing, EntryVerifier, VerifiedEntry, handle_corrupt_entry};
pub(crate) use flush_marker::FlushMarker;
pub use light_records::LIGHT_DELETIONS_QUEUE;
pub(crate) use light_records::{assign_light_offsets, scan_light_events};
pub(crate) use log_files::{LogFile, list as list_files, prepare as detect_size_and_fill_gaps};
pub(crate) use log_reader::{LogItem, LogReader, RECORD_BYTES_MAX};
pub use log_reader::{PADDING_RECORD, find_corruption};
pub(crate) use page_checksums::{PAGE_BYTES, PageChecksums};
pub use put::{OnPut, Put, PutCallback, PutResult, PutSource, PutStatus};
pub use record::StoredRecord;
pub(crate) use record::{
    IndexedProperties, RECORD_HEAD_BYTES, body_crc_of, fill_checksum, properties_of, queue_offset,
    set_physical_offset, set_queue_offset, store_timestamp,
};

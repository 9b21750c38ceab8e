//! The commit log: how messages get into it, and how it is read from one end to the other.

mod append_queue;
mod appender;
mod apply;
mod damage;
pub(crate) mod dispatch;
mod entries;
mod flush_mark;
mod group_commit;
mod light_records;
mod log_files;
mod log_reader;
mod page_checksums;
mod put;
mod record;
pub(crate) mod store_times;
mod waiting_sends;
mod window;

pub(crate) use append_queue::{AppendQueue, AppendRequest, Fetched};
pub(crate) use appender::{AppendWork, CommitLogAppender, append_here, close};
pub(crate) use damage::{first_behind, lacks_a_write};
pub(crate) use entries::{Around, Entries, Entry, give_up_entry};
pub(crate) use flush_mark::FlushMark;
pub use group_commit::Replication;
pub(crate) use group_commit::{GroupCommit, QueuedUnit, UNWRITTEN_MAX, end_of};
pub use light_records::LIGHT_DELETIONS_QUEUE;
pub(crate) use light_records::{stamp_light, walk_light};
pub(crate) use log_files::{LogFile, list as list_files, prepare as prepare_files};
pub(crate) use log_reader::{LogReader, RECORD_BYTES_MAX};
pub use log_reader::{SPACER, find_damage};
pub(crate) use page_checksums::{PAGE_BYTES, PageChecksums};
pub use put::{Done, OnPut, Put, PutResult, PutStatus, Requester};
pub use record::Record;
pub(crate) use record::{
    HEAD_BYTES, IndexedProperties, body_crc_of, fill_checksum, properties_of, queue_offset,
    set_physical_offset, set_queue_offset, store_timestamp,
};

//! The message record, identical in the commit log and in pull responses. `broker` builds records, `store` writes and
//! scans them, and `client` reads them.

mod batch;
mod checksum;
mod encode;
mod ext;
mod head;
mod view;

pub use batch::{BatchMessage, batch_messages, batch_with_utf8_properties, encode_batch_message};
pub use checksum::{CHECKSUM_BYTES, RecordLayout, fill_checksum, has_checksum, matches_checksum};
pub use encode::{
    MessageFields, encode_record, encode_with_checksum, patch_queue_position, patch_reconsume_times,
    physical_offset, record_len, set_offsets_and_store_time,
};
pub use ext::{BODY_BYTES_MAX, MessageExt, compress, decode_all, decode_each};
pub use head::{
    ENTRY_HEADER_BYTES, ENTRY_KIND_AT, ENTRY_KIND_MESSAGES, ENTRY_KIND_METADATA_CHANGES, FILLER_BYTES_MIN,
    MAGIC_ENTRY, MAGIC_FILLER, MAGIC_V1, MAGIC_V2, RECORD_BYTES_MIN, RecordHead, encode_filler, record_head,
};
pub use view::{MessageView, body_crc};

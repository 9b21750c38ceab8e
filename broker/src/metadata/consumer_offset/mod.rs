//! The committed offsets of consumer groups.

pub(crate) mod table;

pub(crate) use table::{
    GroupStart, LIGHT_GROUP_SEPARATOR, OffsetChange, OffsetCommit, Outage, QueueConsumer, StartChange,
    hash_of, is_topic_or_lite_child,
};
pub use table::{OffsetTable, QueueOffsets};

pub(crate) const OFFSETS_MAX: usize = 2_000_000;

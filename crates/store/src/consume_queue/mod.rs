//! Consume queues: which messages a queue of a topic has, and where they lie in the commit log.

mod buffered;
mod ends;
mod extending;
mod files;
mod filter_bitmaps;
mod gap;
mod offset_assigner;
mod offset_bounds;
mod open_files;
mod queue;
mod restoring;
mod table;
mod tail;
mod unit;
mod unit_reader;

pub(crate) use buffered::{BufferedUnits, Buffering, WRITTEN_TOGETHER};
pub(crate) use ends::{EncodedEnds, QueueEnd, QueueEnds, QueueEndsFile};
pub(crate) use extending::{Continuity, HOLE_MAX};
pub(crate) use filter_bitmaps::WORD_MESSAGES;
pub(crate) use gap::{GAP_MIN, after_gap, reach};
pub use offset_assigner::QueueOffsetAssigner;
pub(crate) use offset_bounds::{Bounds, OffsetBounds, OffsetBoundsFile};
pub use queue::ConsumeQueue;
pub(crate) use table::{QueueList, QueueTable};
pub use unit::{ConsumeQueueUnit, UNIT_BYTES};

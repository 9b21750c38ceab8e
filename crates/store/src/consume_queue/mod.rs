//! Consume queues: for each queue of a topic, the index from queue offset to position in the commit log.

mod ends;
mod files;
mod filter_bitmaps;
mod offset_assigner;
mod offset_bounds;
mod open_files;
mod queue;
mod table;
mod tail;
mod unit;

pub(crate) use ends::{EncodedEnds, QueueEnd, QueueEnds, QueueEndsFile};
pub(crate) use filter_bitmaps::BITMAP_WORD_MESSAGES;
pub use offset_assigner::QueueOffsetAssigner;
pub(crate) use offset_bounds::{OffsetBounds, OffsetBoundsFile, QueueBounds};
pub use queue::ConsumeQueue;
pub(crate) use queue::buffered::{UnitsInCheckpoint, WRITE_OUT_UNITS, WriteOutPlan};
pub(crate) use queue::extend::{CONSECUTIVE_HOLES_MAX, OffsetSource};
pub(crate) use queue::gap::{POWER_CUT_GAP_MIN, exposure_limit, offset_after_power_cut_gap};
pub(crate) use table::{QueueList, QueueTable};
pub use unit::{ConsumeQueueUnit, UNIT_BYTES};

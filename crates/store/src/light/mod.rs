//! One index for all light queues, without a file for any of them (docs/design/storage.md#light-queues).
//!
//! Memory has the end of each queue, and the newest units. Older units are in *runs*: files for all queues of one stretch of the log,
//! which are deleted with it. The log is the journal: a start reads it from where the files end.

mod batch;
mod ends;
mod files;
mod memtable;
mod queues;
mod run;
mod sharded_map;

pub(crate) use batch::LightBatch;
pub use batch::light_expiry_body;
pub use ends::{LightEnds, LightQueue};
pub(crate) use memtable::LightUnit;
pub(crate) use queues::LightLoadResult;
pub use queues::LightQueues;
pub(crate) use queues::unit_search::CorruptRun;
pub use sharded_map::ShardedMap;

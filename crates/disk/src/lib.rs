//! All access to files: segments of a log, group flush, and small files that are replaced whole.
//!
//! Nothing here is asynchronous: `store` and `raft-log` call it from their own workers (see `runtime`).

mod access;
mod disk;
mod error;
mod file_lock;
mod file_map;
mod group_flush;
mod mapped;
mod overload;
mod pinned;
mod planted;
mod platform;
mod populated;
mod rare;
mod real;
mod reserve;
mod segments;
mod small_file;
mod sync_times;

pub use access::{close_to_others, write_private};
pub use disk::{DirectoryEntry, Disk, DiskFile, DiskLock, OpenHow, Released, Space, boot_id};
pub use error::DiskError;
pub use group_flush::GroupFlush;
pub use mapped::prefetch;
pub use overload::{Backlog, SEND_WAIT_MAX};
pub use pinned::pin;
pub use planted::{Bug, planted};
pub use rare::{Rare, reached};
pub use real::RealDisk;
pub use reserve::Reserve;
pub use segments::{SegmentInfo, Segments, StagedSegment, salvage};
pub use small_file::{bak_path, check_link, read_or_bak, read_whole, replace_file, take_directory};
pub use sync_times::SyncPace;

//! All file access: log segments, group commit, and small files that are replaced atomically.
//!
//! Nothing here is asynchronous: `store` and `raft-log` call it from their own workers (see `runtime`).

mod access;
mod disk;
mod error;
mod file_lock;
mod file_map;
mod group_flush;
mod mmap;
mod overload;
mod pinned_disk;
mod planted;
mod platform;
mod populated_pages;
mod rare;
mod real_disk;
mod reserve;
mod segments;
mod small_file;
mod sync_latency;

pub use access::{revoke_world_access, write_private};
pub use disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, ReleaseResult, boot_id};
pub use error::DiskError;
pub use group_flush::GroupFlush;
pub use mmap::prefetch;
pub use overload::{SEND_WAIT_MAX, SendBacklog};
pub use pinned_disk::pin_directory;
pub use planted::{Bug, planted};
pub use rare::{RareBranch, record_coverage};
pub use real_disk::RealDisk;
pub use reserve::DiskReserve;
pub use segments::{SegmentInfo, Segments, StagedSegment, salvage};
pub use small_file::{
    bak_path, create_and_sync_dir, read_file, read_or_bak, reject_dangling_link, replace_file,
};
pub use sync_latency::SyncLatency;

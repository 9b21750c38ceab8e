//! The queue locks of orderly consumers: the table, its file on a master, and the requests that change it.

mod file;
mod order_locks;
mod requests;

pub(crate) use file::{LOCK_FILE, LockFile, locks_for_raft_bootstrap};
pub use order_locks::{LockQueue, OrderLocks};
pub(crate) use requests::{LockRequests, handlers};

//! Delayed messages of any length: kept by due time, given back in that order, forgotten when they are delivered.
//!
//! A [`TimerStore`] keeps opaque messages apart from the log that brought them, so that a message due in a year does not
//! keep the log of a year. It holds no thread and no clock: the caller says what time it is.
//!
//! # How it is used
//!
//! The owner reads its log and passes on each delayed message ([`TimerStore::add`]) and each recall
//! ([`TimerStore::cancel`]), with the log's position behind it. It asks for what is due ([`TimerStore::due`]), writes
//! those messages where consumers find them, and says so ([`TimerStore::remove_delivered`]). Between these calls it lets the store
//! tidy up ([`TimerStore::maintain`]). Once [`TimerStore::sync`] has returned, the log before
//! [`TimerStore::position`] is needed no more.
//!
//! **After a crash** the store holds what it held after some call before the crash, at the earliest after the last `sync`.
//! The owner reads its log again from `position`. A batch that was delivered but not yet forgotten and synced comes again,
//! and nothing else does.
//!
//! **Replicas** that make the same calls in the same order hold the same timers. Files may differ: each replica tidies up
//! when it likes. One of them asks for the due batch and puts its [`DeliveredRange`] into the replicated log; all of them pass
//! that to `forget`. It names a set of timers, not a place in a file.
//!
//! **The log may forget its beginning.** Before it does, its owner appends copies of the timers that still wait there
//! ([`TimerStore::snapshot`]). A store that has them already passes them over; one that is filled from what is left of the log
//! takes them ([`TimerStore::add_copy`]), each under the position of its first coming, so that recalls and deliveries count as
//! before.
//!
//! # How it is kept
//!
//! This is a log-structured merge tree whose key is the due time, and which is only ever read from its beginning.
//!
//! ```text
//! manifest            which files count, how far each run was read, the log's position
//! 0000000012.journal  the calls since the manifest was written, in their order
//! 0000000004.run      timers sorted by due time; never changed
//! 0000000011.run      the same, of another stretch of the log
//! ```
//!
//! New timers go into the journal and into a sorted table in memory. When the journal is full, the table becomes a run, a
//! new journal begins, and the manifest is replaced. So there is one sequential write for many timers, one file to sync, and
//! most short delays never reach a run. What is due is the smallest of the beginnings of all runs and of the table. Eight
//! runs of about one size are merged into one, bit by bit, so that there are never more than a few dozen, whatever they
//! hold: memory and the time to open depend on the journal's size, not on the number of timers. Timers due in one second lie
//! side by side in every run, and are handed out as slices of the mapped file.
//!
//! Files by time slice, which are split as they come near, were the other candidate. They need a sync for each slice that
//! got a timer, and a second of ten million timers would have to be sorted in memory.
//!
//! A recall is a record with the due time of the timer that it cancels. It sorts before the timers of its millisecond, so
//! that it is met in time whichever run it lies in. If those timers need several batches, the first batch moves their recalls
//! into the table, where later batches look them up by key.
//!
//! A timer may be added with a due time that has passed, or that lies before timers delivered already (a clock was set
//! back): it is simply the next one. No clock leaves a trace here.

mod append_file;
mod batch;
mod error;
mod journal;
mod manifest;
mod mem_table;
mod merge;
mod range_checksums;
mod recalls;
mod record;
mod run;
mod snapshot;
mod store;

pub use batch::{BatchLimit, DeliveredRange, DueBatch, Timer};
pub use error::TimerError;
pub use recalls::Fingerprint;
pub use snapshot::TimerSnapshot;
pub use store::{LogRange, TimerStore};

//! A replica's queue ends and metadata at an entry of the log at which all replicas take a digest.

use parking_lot::Mutex;
use store::MessageStore;

use super::evaluation::DigestReport;
use crate::raft::applying::snapshot::FrozenEnds;
use crate::state::{Digest, FrozenDigest, ShadowedTables, StateError};

/// The state after one entry. It is captured at once, and hashed on another thread.
pub(in crate::raft) struct DigestPoint {
    pub(in crate::raft) index: u64,
    /// The report without its digests.
    base_report: DigestReport,
    ends: Mutex<LazyEndsDigest>,
    tables: FrozenDigest,
}

enum LazyEndsDigest {
    Captured(FrozenEnds),
    Hashed(Digest),
}

impl DigestPoint {
    /// The caller must keep entries from being applied meanwhile.
    pub(in crate::raft) fn capture(
        index: u64,
        base_report: DigestReport,
        tables: &ShadowedTables,
        store: &MessageStore,
    ) -> Self {
        let ends = Mutex::new(LazyEndsDigest::Captured(FrozenEnds::capture(store)));
        Self { index, base_report, ends, tables: tables.freeze_digest() }
    }

    /// The first call computes the digests, and may be slow.
    pub(in crate::raft) fn report(&self) -> Result<DigestReport, StateError> {
        let mut ends = self.ends.lock();
        let queues = match &*ends {
            LazyEndsDigest::Captured(ends) => ends.digest(),
            LazyEndsDigest::Hashed(digest) => *digest,
        };
        *ends = LazyEndsDigest::Hashed(queues);
        Ok(DigestReport { queues, tables: self.tables.get()?, ..self.base_report.clone() })
    }
}

//! Determines whether a log holds more than the entries of an attempt to bootstrap a Raft group.

use raft_rules::LogContent;

use crate::storage::entry_header::EntryKind;
use crate::storage::log::LocalLog;

/// `None` if the log has no entry. An entry that is purged or cannot be read counts as data.
pub(crate) fn log_content(log: &LocalLog) -> Option<LogContent> {
    let (last, manifest) = (log.last()?, log.manifest());
    // Messages stored without Raft precede the entries.
    if manifest.prefix_end > 0 {
        return Some(LogContent::Data);
    }
    let mut is_own = log.committed().is_none();
    for index in (0..=last.index).rev() {
        let header = log.header(index).ok().flatten();
        let Some(header) = header.filter(|header| index == 0 || header.kind == EntryKind::Blank) else {
            return Some(LogContent::Data);
        };
        is_own &= header.id.node == manifest.node;
    }
    Some(if is_own { LogContent::OwnBootstrap } else { LogContent::SharedBootstrap })
}

/// Like `log_content`, but `None` without any read if an entry is known to be committed. For frequent callers.
pub(crate) fn uncommitted_content(log: &LocalLog) -> Option<LogContent> {
    log.committed().is_none().then(|| log_content(log))?
}

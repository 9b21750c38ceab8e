//! DLedger's files and its vote request. Source: DLedger 0.3.1.2 `DLedgerEntryCoder`, `DLedgerMmapFileStore`, `MmapFileList`,
//! `DLedgerLeaderElector.handleVote`.
//!
//! ```text
//! entry        0 u32 magic   4 u32 size   8 u64 index   16 u64 term   24 u64 position   32 12 unused bytes   44 u32 body size
//! end of file  0 u32 -1      4 u32 bytes left
//! index unit   0 u32 magic   4 u64 position   12 u32 size   16 u64 index   24 u64 term
//! ```

use std::path::Path;

use config::RaftKeys;
use daemon::Properties;
use disk::{Disk, bak_path, read_file};
use protocol::json::{self, Value};
use protocol::{RemotingCommand, RequestCode};

use crate::error::ImportError;
use crate::host::ImportHost;
use crate::log_position::LogPosition;
use crate::source::{numbered_files, read_at};

pub(crate) const HEADER_BYTES: usize = 48;
const _: () = assert!(
    HEADER_BYTES == store::PADDING_RECORD.len(),
    "a padding record of the same size replaces each entry header"
);
/// The first word of an entry.
pub(crate) const MAGIC: u32 = 1;
/// The first word of the unused rest of a file.
pub(crate) const MAGIC_BLANK: u32 = u32::MAX;
const INDEX_UNIT_BYTES: u64 = 32;
/// The code of DLedger's vote request.
const VOTE: i32 = 51001;

#[derive(Debug, Clone, Copy)]
pub(crate) struct DLedgerHeader {
    pub(crate) size: u32,
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) position: u64,
    pub(crate) body_size: u32,
}

impl DLedgerHeader {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            size: u32_at(bytes, 4)?,
            index: u64_at(bytes, 8)?,
            term: u64_at(bytes, 16)?,
            position: u64_at(bytes, 24)?,
            body_size: u32_at(bytes, 44)?,
        })
    }
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// The last entry that the replica in this directory knew as committed. DLedger saves it every three seconds.
pub(crate) fn committed_index(disk: &dyn Disk, directory: &Path) -> Option<u64> {
    let read = |path: &Path| {
        // A running replica replaces the file by renaming, so that it may be missing for a moment.
        let properties = Properties::parse_bytes(&read_file(disk, path).ok()??).ok()?;
        properties.get("committedIndex")?.trim().parse().ok()
    };
    let path = directory.join("checkpoint");
    read(&path).or_else(|| read(&bak_path(&path)))
}

/// Whether DLedger's index has this entry at `position`, in `term_min` or later. DLedger writes the index unit after
/// the entry. Stale units left by a truncation have earlier terms.
pub(crate) fn is_indexed(
    disk: &dyn Disk,
    directory: &Path,
    index: u64,
    position: u64,
    term_min: u64,
) -> Result<bool, ImportError> {
    let at = index.saturating_mul(INDEX_UNIT_BYTES);
    let files = numbered_files(disk, &directory.join("index"))?;
    let Some(file) = files.iter().rfind(|file| file.start <= at) else { return Ok(false) };
    let unit = read_at(disk, &file.path, at - file.start, INDEX_UNIT_BYTES as usize)?;
    Ok(u32_at(&unit, 0) == Some(MAGIC)
        && u64_at(&unit, 4).is_some_and(|found| found >= position)
        && u64_at(&unit, 16) == Some(index)
        && u64_at(&unit, 24).is_some_and(|term| term >= term_min))
}

/// Fails if a replica that still runs has a newer log, or if a majority still runs.
///
/// DLedger compares the logs of a vote request first, and rejects its term afterwards. So a request in term -1 changes nothing.
pub(crate) fn check_peers(
    host: &dyn ImportHost,
    keys: &RaftKeys,
    position: LogPosition,
    last_index: Option<u64>,
) -> Result<(), ImportError> {
    let peers = keys.peer_list().unwrap_or_default();
    let (index, term) =
        last_index.map_or((-1, -1), |index| (index.cast_signed(), position.term.cast_signed()));
    let mut running = Vec::new();
    for peer in peers.iter().filter(|peer| peer.id != keys.self_id) {
        let body = serde_json::json!({
            "group": keys.group, "localId": keys.self_id, "leaderId": keys.self_id, "remoteId": peer.id,
            "term": -1, "ledgerEndIndex": index, "ledgerEndTerm": term,
        });
        let mut request = RemotingCommand::request(RequestCode::GetBrokerConfig).with_body(body.to_string());
        request.code = VOTE;
        let response =
            host.call(&peer.address, request).ok().and_then(|response| json::parse(&response.body).ok());
        match response.as_ref().and_then(|response| response.get("voteResult")).and_then(Value::as_str) {
            Some("REJECT_EXPIRED_LEDGER_TERM" | "REJECT_SMALL_LEDGER_END_INDEX") => {
                return Err(ImportError::PeerNewer { peer: peer.id.clone(), position });
            }
            Some(_) => running.push(peer.id.as_str()),
            None => {}
        }
    }
    if running.len() > peers.len() / 2 {
        Err(ImportError::GroupRunning { peers: running.join(" and ") })
    } else {
        Ok(())
    }
}

//! The end of a replica's log, in the form in which replicas are compared.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Where a log ends, written `term:offset`. As in Raft, the later term is newer, and within a term the longer log. All replicas
/// have an entry at the same offset, so the offset orders entries as their indexes do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The DLedger term of the last entry, or the controller's master epoch; 0 in other modes.
    pub term: u64,
    /// The offset after the last entry.
    pub offset: u64,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.term, self.offset)
    }
}

impl FromStr for LogPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(term, offset): (&str, &str)| {
            Some(Self { term: term.parse().ok()?, offset: offset.parse().ok()? })
        };
        text.split_once(':').and_then(parse).ok_or("expected term:offset, as the import printed it")
    }
}

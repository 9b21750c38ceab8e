//! The members of the group, as entries and snapshots keep them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::storage::entry_header::EntryId;

/// Follows the address of a standby in its encoded form, so that the format of the members stays that of earlier releases.
const STANDBY_SUFFIX: &str = " (standby)";

/// One member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "EncodedMember", into = "EncodedMember")]
pub(crate) struct Member {
    /// Where it listens for the others.
    pub(crate) address: String,
    /// The identity of its store; 0 while the group does not know it.
    pub(crate) store: u128,
    /// Whether it stays without a vote. Ignored for a voter.
    pub(crate) is_standby: bool,
}

impl Member {
    /// A member that votes, or will when it has caught up.
    pub(crate) fn new(address: String, store: u128) -> Self {
        Self { address, store, is_standby: false }
    }
}

#[derive(Serialize, Deserialize)]
struct EncodedMember {
    address: String,
    store: u128,
}

impl From<Member> for EncodedMember {
    fn from(Member { address, store, is_standby }: Member) -> Self {
        Self { address: if is_standby { address + STANDBY_SUFFIX } else { address }, store }
    }
}

impl From<EncodedMember> for Member {
    fn from(EncodedMember { address, store }: EncodedMember) -> Self {
        match address.strip_suffix(STANDBY_SUFFIX) {
            Some(address) => Self { address: address.to_owned(), store, is_standby: true },
            None => Self::new(address, store),
        }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// All members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Members {
    /// The voters: one set, or two while the members change. An entry then needs a majority of each.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// Every member, with or without a vote.
    pub(crate) nodes: BTreeMap<u64, Member>,
}

/// The members, and the entry that set them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MembersAt {
    pub(crate) id: Option<EntryId>,
    pub(crate) members: Members,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::codec::{decode, encode};

    #[test]
    fn a_standby_stays_one_and_an_earlier_release_reads_it() {
        let standby = Member { is_standby: true, ..Member::new("b:1".to_owned(), 7) };
        let bytes = encode("member", &standby).unwrap();
        assert_eq!(decode::<Member>("member", &bytes).unwrap(), standby);
        assert_eq!(decode::<(String, u128)>("member", &bytes).unwrap(), ("b:1 (standby)".to_owned(), 7));
    }
}

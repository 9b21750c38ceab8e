//! The ids of all metadata tables.

use super::change::StateError;
use crate::GroupVersion;

macro_rules! tables {
    ($($(#[$doc:meta])* $table:ident = $number:literal,)*) => {
        /// Names a table in the log, in snapshots and in errors.
        ///
        /// Invariant: a table's number is never changed or reused, because logs and snapshots of earlier releases
        /// contain it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum TableId {
            $($(#[$doc])* $table = $number,)*
        }

        impl TryFrom<u8> for TableId {
            type Error = StateError;

            /// A number without a table comes from a newer release.
            fn try_from(number: u8) -> Result<Self, StateError> {
                match number {
                    $($number => Ok(Self::$table),)*
                    _ => Err(StateError::Table(number)),
                }
            }
        }
    };
}

tables! {
    /// Topics.
    Topics = 1,
    /// Consumer groups.
    ConsumerGroups = 2,
    /// The offsets of consumer groups.
    ConsumerOffsets = 3,
    /// How far each delay level has been delivered.
    DelayProgress = 4,
    /// Where the replicas of a group serve clients.
    ReplicaAddresses = 5,
    /// The queues that orderly consumers have locked.
    OrderLocks = 6,
    /// Open transactions.
    Transactions = 7,
    /// How far a RocketMQ broker had delivered the timers of its store.
    TimerCheckpoint = 8,
    /// Users.
    Users = 9,
    /// ACL policies.
    Policies = 10,
    /// Popped messages that are not acknowledged yet.
    Pops = 11,
    /// Which consumer groups pop and which pull.
    RequestModes = 12,
    /// The format version of a Raft group.
    GroupVersion = 13,
    /// The configuration keys that were changed for a whole Raft group.
    SharedConfig = 14,
    /// The subscriptions, deliveries and offsets of the consumers of RocketMQ 5's lite topics.
    Lite = 15,
    /// Which segments are in the object store.
    Tiered = 16,
    /// Where the log of a Raft group starts.
    LogStart = 17,
}

impl TableId {
    /// The table's number.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Whether snapshots omit the table while it is empty, as for every table added after the first release.
    pub(super) fn is_omitted_while_empty(self) -> bool {
        self > Self::RequestModes
    }

    /// The group version from which the table may be changed.
    pub fn min_group_version(self) -> GroupVersion {
        match self {
            Self::Topics
            | Self::ConsumerGroups
            | Self::ConsumerOffsets
            | Self::DelayProgress
            | Self::ReplicaAddresses
            | Self::OrderLocks
            | Self::Transactions
            | Self::TimerCheckpoint
            | Self::Users
            | Self::Policies
            | Self::Pops
            | Self::RequestModes
            | Self::GroupVersion
            | Self::SharedConfig
            | Self::Lite
            | Self::Tiered
            | Self::LogStart => GroupVersion::V8,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_leads_back_to_its_table_and_a_newer_releases_to_an_error() {
        for number in [TableId::Topics.number(), TableId::RequestModes.number()] {
            assert_eq!(TableId::try_from(number).map(TableId::number), Ok(number));
        }
        assert_eq!(TableId::try_from(200), Err(StateError::Table(200)));
    }
}

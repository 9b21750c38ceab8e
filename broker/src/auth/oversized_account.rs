//! Handles a migrated account that needs more rules than a user may have. The limit is fixed, because replicas of every
//! release apply it.

use auth::PolicyType;
use protocol::body::AclInfo;

use super::policies::ENTRIES_MAX;

/// The outcome of migrating an oversized account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OversizedAccount {
    /// It fits without the rules that narrow its default rights. RocketMQ migrates every account without them.
    Widened,
    /// It does not fit.
    NotMigrated,
}

impl OversizedAccount {
    /// Shortens the rules of an account if they are too many; `None` if they fit as they are.
    pub(crate) fn shorten(acl: &mut AclInfo) -> Option<Self> {
        let fits = |acl: &AclInfo| {
            acl.policies.iter().map(|policy| policy.entries.len()).sum::<usize>() <= ENTRIES_MAX
        };
        if fits(acl) {
            return None;
        }
        for policy in &mut acl.policies {
            if PolicyType::from_name(policy.policy_type.as_deref()) == PolicyType::Default {
                policy
                    .entries
                    .retain(|entry| entry.resource.as_ref().is_some_and(|name| name.ends_with('*')));
            }
        }
        Some(if fits(acl) { Self::Widened } else { Self::NotMigrated })
    }

    /// The message for the operator.
    pub(crate) fn message(self, account: &str) -> String {
        let effect = match self {
            Self::Widened => {
                "its user also has the default rights on the topics and groups that have a narrower right"
            }
            Self::NotMigrated => "it is not migrated",
        };
        format!(
            "account {account} needs more than {ENTRIES_MAX} rules, so {effect}. Shorten the account before the move, or give its \
             user rules with prefixes by mqadmin createAcl"
        )
    }
}

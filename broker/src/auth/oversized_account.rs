//! Handles a RocketMQ 4 account that needs more policy entries than a user may have when it is migrated. The limit is not
//! configurable, because replicas of every release must apply the same one.

use auth::PolicyType;
use protocol::body::AclInfo;

use super::policies::ENTRIES_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OversizedAccount {
    /// It fits without the rules that narrow its default permissions. RocketMQ drops those rules from every account.
    Widened,
    /// It does not fit.
    NotMigrated,
}

impl OversizedAccount {
    /// Shortens an account's rules if there are too many. Returns `None` if they fit unchanged.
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

    pub(crate) fn message(self, account: &str) -> String {
        let effect = match self {
            Self::Widened => {
                "its user also has the default permissions on the topics and groups that had narrower ones"
            }
            Self::NotMigrated => "it is not migrated",
        };
        format!(
            "account {account} needs more than {ENTRIES_MAX} rules, so {effect}. Shorten the account before migrating, or give its \
             user prefix rules with mqadmin createAcl"
        )
    }
}

//! RocketMQ 5 policies and their evaluation. Source: RocketMQ 5.5.0 `AclAuthorizationHandler`, `Acl`, `Policy`,
//! `AclConverter`.
//!
//! Invariant: a user's `Custom` policies take precedence over its defaults. Among the matching entries, the most
//! specific resource decides, regardless of their order.

use std::net::IpAddr;

use protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo};
use protocol::topic;

use crate::action::{Action, Actions};
use crate::error::AuthError;
use crate::hosts::HostRange;
use crate::resource::{Resource, ResourceType};
use crate::resource_access::ResourceAccess;

/// How many resources are examined, from the first denied one, to list the missing permissions.
const REPORTED_ACCESSES_MAX: usize = 8;

/// The decision of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyDecision {
    /// Grants access.
    Allow,
    /// Denies access.
    Deny,
}

impl PolicyDecision {
    fn name(self) -> &'static str {
        if self == Self::Allow { "Allow" } else { "Deny" }
    }
}

/// The precedence of a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyType {
    /// Checked first.
    Custom,
    /// Checked when no `Custom` entry matches.
    Default,
}

impl PolicyType {
    /// RocketMQ's name.
    pub fn name(self) -> &'static str {
        if self == Self::Custom { "Custom" } else { "Default" }
    }

    /// Parses a name; an unknown one means `Custom`, as in RocketMQ.
    pub fn from_name(name: Option<&str>) -> Self {
        if name.is_some_and(|name| name.eq_ignore_ascii_case("Default")) {
            Self::Default
        } else {
            Self::Custom
        }
    }
}

/// A decision about one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyEntry {
    /// The resource.
    pub resource: Resource,
    /// The actions that the entry applies to.
    pub actions: Vec<Action>,
    /// The client addresses that the entry applies to; empty for all.
    pub hosts: Vec<HostRange>,
    /// The decision.
    pub decision: PolicyDecision,
}

impl PolicyEntry {
    fn matches(&self, access: &ResourceAccess<'_>, host: IpAddr) -> bool {
        self.resource.matches(access.kind, &access.name)
            && self.actions.iter().copied().collect::<Actions>().matches_any(access.actions)
            && (self.hosts.is_empty() || self.hosts.iter().any(|range| range.contains(host)))
    }

    fn from_info(info: &PolicyEntryInfo) -> Result<Self, AuthError> {
        let resource = info.resource.as_deref().and_then(Resource::parse);
        let actions: Vec<Action> = info.actions.iter().filter_map(|name| Action::from_name(name)).collect();
        let decision = info.decision.as_deref().unwrap_or_default();
        let decision = [PolicyDecision::Allow, PolicyDecision::Deny]
            .into_iter()
            .find(|one| one.name().eq_ignore_ascii_case(decision));
        let resource = resource.ok_or(AuthError::Illegal("The resource is null."))?;
        if actions.is_empty() {
            return Err(AuthError::Illegal("The actions is empty."));
        }
        if actions.contains(&Action::Any) {
            return Err(AuthError::Illegal("The actions can not be Any."));
        }
        let hosts =
            info.source_ips.iter().flatten().map(|host| HostRange::parse(host)).collect::<Result<_, _>>()?;
        let decision = decision.ok_or(AuthError::Illegal("The decision is null or illegal."))?;
        Ok(Self { resource, actions, hosts, decision })
    }

    fn info(&self) -> PolicyEntryInfo {
        let hosts: Vec<String> = self.hosts.iter().map(|host| host.text().to_owned()).collect();
        PolicyEntryInfo {
            actions: self.actions.iter().map(|action| action.name().to_owned()).collect(),
            decision: Some(self.decision.name().to_owned()),
            resource: Some(self.resource.to_string()),
            source_ips: (!hosts.is_empty()).then_some(hosts),
        }
    }
}

/// The entries of one type, in the order in which they were written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The policy type.
    pub kind: PolicyType,
    /// The entries.
    pub entries: Vec<PolicyEntry>,
}

/// The policies of one user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acl {
    /// At most one of each type.
    pub policies: Vec<Policy>,
}

impl Acl {
    /// Parses an administrator's input.
    pub fn from_info(info: &AclInfo) -> Result<Self, AuthError> {
        let mut acl = Self::default();
        // RocketMQ drops a policy without entries before it checks whether anything is left.
        for policy in info.policies.iter().filter(|policy| !policy.entries.is_empty()) {
            let entries = policy.entries.iter().map(PolicyEntry::from_info).collect::<Result<_, _>>()?;
            let kind = PolicyType::from_name(policy.policy_type.as_deref());
            acl.policies.push(Policy { kind, entries });
        }
        if acl.policies.is_empty() { Err(AuthError::Illegal("The policies is empty.")) } else { Ok(acl) }
    }

    /// The policies as tools and files represent them.
    pub fn info(&self, user: &str) -> AclInfo {
        let policy = |policy: &Policy| PolicyInfo {
            entries: policy.entries.iter().map(PolicyEntry::info).collect(),
            policy_type: Some(policy.kind.name().to_owned()),
        };
        AclInfo {
            policies: self.policies.iter().map(policy).collect(),
            subject: Some(format!("User:{user}")),
        }
    }

    /// Merges `changes`; an entry replaces the existing one for the same resource.
    pub fn update(&mut self, changes: Self) {
        for policy in changes.policies {
            let Some(old) = self.policies.iter_mut().find(|old| old.kind == policy.kind) else {
                self.policies.push(policy);
                continue;
            };
            for entry in policy.entries {
                match old.entries.iter_mut().find(|old| old.resource == entry.resource) {
                    Some(old) => *old = entry,
                    None => old.entries.push(entry),
                }
            }
        }
    }

    /// Removes the entry for a resource from the policies of one type.
    pub fn remove(&mut self, kind: PolicyType, resource: &Resource) {
        if let Some(at) = self.policies.iter().position(|policy| policy.kind == kind) {
            let entries = &mut self.policies[at].entries;
            if let Some(at) = entries.iter().position(|entry| entry.resource == *resource) {
                entries.remove(at);
            }
            if entries.is_empty() {
                self.policies.remove(at);
            }
        }
    }

    /// The entries of one type.
    pub fn entries(&self, kind: PolicyType) -> impl Iterator<Item = &PolicyEntry> {
        self.policies.iter().find(|policy| policy.kind == kind).into_iter().flat_map(|policy| &policy.entries)
    }

    /// Succeeds only if the policies allow all `accesses`.
    pub fn check(&self, user: &str, accesses: &[ResourceAccess<'_>], ip: IpAddr) -> Result<(), AuthError> {
        self.check_with_default(|_| PolicyDecision::Deny, user, accesses, ip)
    }

    /// Succeeds unless an entry denies one of `accesses`. Internal topics still need an explicit `Allow`, because they
    /// hold the delayed and half messages of all topics.
    pub fn check_not_denied(
        &self,
        user: &str,
        accesses: &[ResourceAccess<'_>],
        ip: IpAddr,
    ) -> Result<(), AuthError> {
        let unmatched = |access: &ResourceAccess<'_>| {
            let is_internal = access.kind == ResourceType::Topic && topic::is_internal(&access.name);
            if is_internal { PolicyDecision::Deny } else { PolicyDecision::Allow }
        };
        self.check_with_default(unmatched, user, accesses, ip)
    }

    /// Whether any entry denies something.
    pub fn has_denials(&self) -> bool {
        self.policies
            .iter()
            .flat_map(|policy| &policy.entries)
            .any(|entry| entry.decision == PolicyDecision::Deny)
    }

    /// Checks all `accesses`. `unmatched` decides about a resource that no entry matches.
    fn check_with_default(
        &self,
        unmatched: fn(&ResourceAccess<'_>) -> PolicyDecision,
        user: &str,
        accesses: &[ResourceAccess<'_>],
        ip: IpAddr,
    ) -> Result<(), AuthError> {
        let is_refused = |access: &ResourceAccess<'_>| {
            self.decide(access, ip).unwrap_or_else(|| unmatched(access)) == PolicyDecision::Deny
        };
        let Some(first) = accesses.iter().position(is_refused) else { return Ok(()) };
        let resource_of = |access: &ResourceAccess<'_>| format!("{}:{}", access.kind.name(), access.name);
        let refused =
            accesses[first..].iter().take(REPORTED_ACCESSES_MAX).filter(|access| is_refused(access));
        let missing = refused
            .filter_map(|access| Some((resource_of(access), access.actions.first()?.name().to_owned())))
            .collect();
        let subject = format!("User:{user}");
        let resource = resource_of(&accesses[first]);
        Err(match self.decide(&accesses[first], ip) {
            Some(_) => AuthError::Denied { subject, resource, ip, missing },
            None => AuthError::NoPolicy { subject, resource, ip, missing },
        })
    }

    /// The decision of the policies; `None` when no entry matches.
    pub fn decide(&self, access: &ResourceAccess<'_>, host: IpAddr) -> Option<PolicyDecision> {
        [PolicyType::Custom, PolicyType::Default].into_iter().find_map(|kind| {
            let matching = self.entries(kind).filter(|entry| entry.matches(access, host));
            // For the same resource, `Deny` wins.
            let deciding = matching
                .max_by_key(|entry| (entry.resource.specificity(), entry.decision == PolicyDecision::Deny));
            deciding.map(|entry| entry.decision)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::*;
    use crate::resource::ResourceType;

    /// `resource actions [hosts] decision`
    fn acl(policies: &[(&str, &[&str])]) -> Acl {
        let entry = |line: &&str| {
            let words: Vec<&str> = line.split(' ').collect();
            PolicyEntryInfo {
                resource: Some(words[0].to_owned()),
                actions: words[1].split(',').map(str::to_owned).collect(),
                source_ips: (words.len() > 3).then(|| vec![words[2].to_owned()]),
                decision: words.last().map(|word| (*word).to_owned()),
            }
        };
        let policy = |(kind, entries): &(&str, &[&str])| PolicyInfo {
            policy_type: Some((*kind).to_owned()),
            entries: entries.iter().map(entry).collect(),
        };
        Acl::from_info(&AclInfo { policies: policies.iter().map(policy).collect(), subject: None }).unwrap()
    }

    fn decide(acl: &Acl, topic: &str, action: Action) -> Option<PolicyDecision> {
        let access = ResourceAccess {
            kind: ResourceType::Topic,
            name: Cow::Borrowed(topic),
            actions: Actions::from_slice(&[action]),
        };
        acl.decide(&access, "10.0.0.1".parse().unwrap())
    }

    /// `interop` compares random policies with a broker of RocketMQ 5.5.0 (row "acl").
    #[test]
    fn policies_decide_as_rocketmqs_do() {
        use Action::{Pub, Sub};
        use PolicyDecision::{Allow, Deny};
        let custom: &[(&[&str], &str, Action, Option<PolicyDecision>)] = &[
            (&["Topic:a Pub Allow"], "a", Pub, Some(Allow)),
            (&["Topic:a Pub Allow"], "a", Sub, None),
            (&["Topic:a Pub Allow"], "ab", Pub, None),
            (&["Topic:a All Allow"], "a", Sub, Some(Allow)),
            (&["Group:a All Allow"], "a", Sub, None),
            (&["Topic:a Pub Allow", "Topic:a All Deny"], "a", Pub, Some(Deny)),
            (&["Topic:a All Deny", "Topic:a Pub Allow"], "a", Pub, Some(Deny)),
            (&["Topic:a Pub 10.0.0.0/8 Allow"], "a", Pub, Some(Allow)),
            (&["Topic:a Pub 11.0.0.0/8 Allow"], "a", Pub, None),
        ];
        for (entries, topic, action, expected) in custom {
            assert_eq!(
                decide(&acl(&[("Custom", entries)]), topic, *action),
                *expected,
                "{entries:?} {topic}"
            );
        }
    }

    #[test]
    fn the_narrower_entry_decides_in_whichever_order_they_were_written() {
        let narrowest_first = ["Topic:abc", "Topic:abc*", "Topic:a*", "Topic:*", "*"];
        for (at, narrow) in narrowest_first.iter().enumerate() {
            for wide in &narrowest_first[at + 1..] {
                for (decision, opposite) in [(PolicyDecision::Allow, "Deny"), (PolicyDecision::Deny, "Allow")]
                {
                    let narrow = format!("{narrow} Pub {}", decision.name());
                    let wide = format!("{wide} Pub {opposite}");
                    for entries in [[&*narrow, &*wide], [&*wide, &*narrow]] {
                        let decided = decide(&acl(&[("Custom", &entries)]), "abc", Action::Pub);
                        assert_eq!(decided, Some(decision), "{entries:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn defaults_count_when_nothing_else_matches() {
        let acl = acl(&[("Default", &["Topic:* Sub Allow"]), ("Custom", &["Topic:a Sub Deny"])]);
        assert_eq!(decide(&acl, "a", Action::Sub), Some(PolicyDecision::Deny));
        assert_eq!(decide(&acl, "b", Action::Sub), Some(PolicyDecision::Allow));
        assert_eq!(decide(&acl, "b", Action::Pub), None);
    }

    #[test]
    fn an_update_replaces_the_entry_of_the_same_resource() {
        let mut one = acl(&[("Custom", &["Topic:a Pub Allow", "Topic:b Pub Allow"])]);
        one.update(acl(&[
            ("Custom", &["Topic:a Sub Deny", "Topic:c Sub Allow"]),
            ("Default", &["* All Deny"]),
        ]));
        assert_eq!(
            one,
            acl(&[
                ("Custom", &["Topic:a Sub Deny", "Topic:b Pub Allow", "Topic:c Sub Allow"]),
                ("Default", &["* All Deny"])
            ])
        );
        one.remove(PolicyType::Default, &Resource::parse("*").unwrap());
        one.remove(PolicyType::Custom, &Resource::parse("Topic:b").unwrap());
        assert_eq!(one, acl(&[("Custom", &["Topic:a Sub Deny", "Topic:c Sub Allow"])]));
        assert_eq!(Acl::from_info(&one.info("u")), Ok(one));
    }

    #[test]
    fn empty_or_invalid_policies_are_refused() {
        let entry = |resource: &str, action: &str, host: Option<&str>, decision: &str| PolicyEntryInfo {
            resource: Some(resource.to_owned()),
            actions: vec![action.to_owned()],
            source_ips: host.map(|host| vec![host.to_owned()]),
            decision: Some(decision.to_owned()),
        };
        for invalid in [
            entry("Queue:a", "Pub", None, "Allow"),
            entry("Topic:a", "Fly", None, "Allow"),
            entry("Topic:a", "Any", None, "Allow"),
            entry("Topic:a", "Pub", Some("here"), "Allow"),
            entry("Topic:a", "Pub", None, "Maybe"),
        ] {
            let policies = vec![PolicyInfo { policy_type: None, entries: vec![invalid] }];
            assert!(Acl::from_info(&AclInfo { policies, subject: None }).is_err());
        }
        assert!(Acl::from_info(&AclInfo::default()).is_err());
    }
}

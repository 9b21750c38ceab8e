//! Plans the changes of a user's ACL rules.

use auth::{PolicyType, Resource};
use protocol::header::AclRequestHeader;
use protocol::{RemotingCommand, RequestCode};

use super::user::{UserAccount, acl_request};
use super::{PlanBuilder, field_line};
use crate::change::ResourceKind;
use crate::change::error::ChangeError;
use crate::change::fields::AclRule;
use crate::change::plan::ChangeVerb;
use crate::change::plan::apply::BrokerRequests;

/// Adds the requests that give a user the rules of `after`, and returns their plan lines. Rules are added first and a
/// `Deny` is removed last, so that no client temporarily loses or gains a permission.
pub(in crate::change) fn edit_rules(
    broker_requests: &mut BrokerRequests,
    verb: ChangeVerb,
    user: &str,
    before: &UserAccount,
    after: &UserAccount,
) -> Result<Vec<String>, ChangeError> {
    let changed = after.rules.iter().filter(|(key, rule)| before.rules.get(*key) != Some(rule));
    let mut lines = Vec::from_iter(
        changed.clone().map(|(key, rule)| rule_line(verb, key, before.rules.get(key), Some(rule))),
    );
    if !lines.is_empty() {
        broker_requests.push(acl_request(
            RequestCode::AuthUpdateAcl,
            &AclRule::to_acl(user, changed.map(|(_, rule)| rule)),
        ));
    }
    let mut removed = Vec::from_iter(before.rules.iter().filter(|(key, _)| !after.rules.contains_key(*key)));
    removed.sort_by_key(|(_, rule)| rule.decision != "Allow");
    for (key, rule) in removed {
        parse_resource(user, &rule.resource)?;
        lines.push(rule_line(verb, key, Some(rule), None));
        broker_requests.push(delete_request(user, Some(&rule.resource), Some(rule.kind())));
    }
    Ok(lines)
}

impl PlanBuilder<'_> {
    pub(in crate::change) fn delete_rule(
        &mut self,
        user: &str,
        resource: Option<&str>,
        policy_type: Option<PolicyType>,
    ) -> Result<(), ChangeError> {
        let (label, subject) = (&ResourceKind::User.label(user), format!("User:{user}"));
        let parsed = resource.map(|text| parse_resource(user, text)).transpose()?;
        let mut is_found = false;
        for (index, state) in self.states.iter().enumerate() {
            let user_rules =
                Vec::from_iter(state.users.get(user).into_iter().flat_map(|account| account.rules.values()));
            let rules = match &parsed {
                Some(resource) => Vec::from_iter(find_rule(&user_rules, resource, policy_type)),
                None => user_rules.clone(),
            };
            if !rules.is_empty() {
                is_found = true;
                let lines =
                    rules.iter().map(|rule| rule_line(ChangeVerb::Update, &rule.key(), Some(rule), None));
                self.record(ChangeVerb::Update, label, lines.collect(), index);
                rules.iter().for_each(|rule| self.warn_of_lost_deny_rule(user, rule, ""));
            } else if self.is_strict() {
                continue;
            } else if state.denial.is_none() {
                let address = &state.master.address;
                self.warn(match resource.filter(|_| !user_rules.is_empty()) {
                    Some(resource) => {
                        format!("an entry for {resource} does not exist in the ACL of {subject} on {address}")
                    }
                    None => format!("an ACL of {subject} does not exist on {address}"),
                });
            }
            let kind = rules.first().filter(|_| resource.is_some()).map(|rule| rule.kind());
            self.broker_requests[index].push(delete_request(user, resource, kind));
        }
        if self.is_strict() && !is_found {
            return Err(ChangeError::NotFound {
                resource: format!("the rule of {label} for {}", resource.unwrap_or("any resource")),
            });
        }
        Ok(())
    }
}

/// Rejects an invalid resource, for which a broker would delete all of the user's rules.
fn parse_resource(user: &str, resource: &str) -> Result<Resource, ChangeError> {
    let invalid =
        || ChangeError::invalid(&ResourceKind::User.label(user), format!("invalid resource {resource:?}"));
    Resource::parse(resource).ok_or_else(invalid)
}

fn delete_request(user: &str, resource: Option<&str>, kind: Option<PolicyType>) -> RemotingCommand {
    let header = AclRequestHeader {
        subject: Some(format!("User:{user}").as_str().into()),
        policy_type: kind.map(|kind| kind.name().into()),
        resource: resource.map(Into::into),
    };
    RemotingCommand::request_with(RequestCode::AuthDeleteAcl, &header)
}

fn rule_line(verb: ChangeVerb, key: &str, before: Option<&AclRule>, after: Option<&AclRule>) -> String {
    let [before, after] = [before, after].map(|rule| rule.map_or_else(|| "none".to_owned(), rule_text));
    field_line(verb, &format!("rule {key}"), &before, &after)
}

/// Finds the rule to delete for a resource. An account migrated from RocketMQ 4 has rules of the policy type `Default`. A
/// `Deny` of that type matches only if `kind` names it: it accompanies the account's explicit permission, so a repeated
/// command would otherwise delete it, and thereby grant the account's wider default permission.
fn find_rule<'a>(
    rules: &[&'a AclRule],
    resource: &Resource,
    kind: Option<PolicyType>,
) -> Option<&'a AclRule> {
    let find_of_kind = |kind| {
        let is_match = |rule: &&AclRule| {
            rule.kind() == kind && Resource::parse(&rule.resource).as_ref() == Some(resource)
        };
        rules.iter().copied().find(is_match)
    };
    match kind {
        Some(kind) => find_of_kind(kind),
        None => find_of_kind(PolicyType::Custom)
            .or_else(|| find_of_kind(PolicyType::Default).filter(|rule| rule.decision == "Allow")),
    }
}

/// A rule without its resource, as in `Deny Pub from 10.0.0.0/8`.
pub(in crate::change) fn rule_text(AclRule { decision, actions, source_ips, .. }: &AclRule) -> String {
    let from = if source_ips.is_empty() { String::new() } else { format!(" from {}", source_ips.join(",")) };
    format!("{decision} {}{from}", actions.join(","))
}

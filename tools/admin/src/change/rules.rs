//! Plans the changes of a user's rules.

use auth::{PolicyType, Resource};
use protocol::header::AclRequestHeader;
use protocol::{RemotingCommand, RequestCode};

use super::Kind;
use super::apply::Work;
use super::draft::{Draft, field_line};
use super::error::ChangeError;
use super::fields::Rule;
use super::plan::Verb;
use super::user::{Account, acl_request};

/// Adds the requests that give a user the rules of `after`, and returns their lines for the plan. New rules come first and a `Deny`
/// goes last, so that no client loses or gains a right meanwhile.
pub(super) fn edit_rules(
    work: &mut Work,
    verb: Verb,
    user: &str,
    before: &Account,
    after: &Account,
) -> Result<Vec<String>, ChangeError> {
    let set = after.rules.iter().filter(|(key, rule)| before.rules.get(*key) != Some(rule));
    let mut lines =
        Vec::from_iter(set.clone().map(|(key, rule)| line(verb, key, before.rules.get(key), Some(rule))));
    if !lines.is_empty() {
        work.push(acl_request(RequestCode::AuthUpdateAcl, &Rule::acl(user, set.map(|(_, rule)| rule))));
    }
    let mut removed = Vec::from_iter(before.rules.iter().filter(|(key, _)| !after.rules.contains_key(*key)));
    removed.sort_by_key(|(_, rule)| rule.decision != "Allow");
    for (key, rule) in removed {
        parse(user, &rule.resource)?;
        lines.push(line(verb, key, Some(rule), None));
        work.push(deletion(user, Some(&rule.resource), Some(rule.kind())));
    }
    Ok(lines)
}

impl Draft<'_> {
    pub(super) fn delete_rule(
        &mut self,
        user: &str,
        resource: Option<&str>,
        policy_type: Option<PolicyType>,
    ) -> Result<(), ChangeError> {
        let (what, subject) = (&Kind::User.what(user), format!("User:{user}"));
        let parsed = resource.map(|text| parse(user, text)).transpose()?;
        let mut is_found = false;
        for (at, own) in self.holdings.iter().enumerate() {
            let all =
                Vec::from_iter(own.users.get(user).into_iter().flat_map(|account| account.rules.values()));
            let rules = match &parsed {
                Some(resource) => Vec::from_iter(rule_for(&all, resource, policy_type)),
                None => all.clone(),
            };
            if !rules.is_empty() {
                is_found = true;
                let lines = rules.iter().map(|rule| line(Verb::Update, &rule.key(), Some(rule), None));
                self.record(Verb::Update, what, lines.collect(), at);
                rules.iter().for_each(|rule| self.guard_denial(user, rule, ""));
            } else if self.is_strict() {
                continue;
            } else if own.denial.is_none() {
                let address = &own.master.address;
                self.warn(match resource.filter(|_| !all.is_empty()) {
                    Some(resource) => {
                        format!("an entry for {resource} does not exist in the ACL of {subject} on {address}")
                    }
                    None => format!("an ACL of {subject} does not exist on {address}"),
                });
            }
            let kind = rules.first().filter(|_| resource.is_some()).map(|rule| rule.kind());
            self.work[at].push(deletion(user, resource, kind));
        }
        if self.is_strict() && !is_found {
            return Err(ChangeError::Unknown {
                what: format!("the rule of {what} for {}", resource.unwrap_or("any resource")),
            });
        }
        Ok(())
    }
}

/// For a resource that it cannot parse, a broker deletes all rules of the user.
fn parse(user: &str, resource: &str) -> Result<Resource, ChangeError> {
    let invalid = || ChangeError::invalid(&Kind::User.what(user), format!("invalid resource {resource:?}"));
    Resource::parse(resource).ok_or_else(invalid)
}

fn deletion(user: &str, resource: Option<&str>, kind: Option<PolicyType>) -> RemotingCommand {
    let header = AclRequestHeader {
        subject: Some(format!("User:{user}").as_str().into()),
        policy_type: kind.map(|kind| kind.name().into()),
        resource: resource.map(Into::into),
    };
    RemotingCommand::request_with(RequestCode::AuthDeleteAcl, &header)
}

fn line(verb: Verb, key: &str, before: Option<&Rule>, after: Option<&Rule>) -> String {
    let [before, after] = [before, after].map(|rule| rule.map_or_else(|| "none".to_owned(), rule_text));
    field_line(verb, &format!("rule {key}"), &before, &after)
}

/// The rule to delete for a resource. The defaults of a migrated account have the type `Default`. A `Deny` among them goes only if
/// its type is named: it lies beside the account's named right, so a repeated command would grant the wider default.
fn rule_for<'a>(rules: &[&'a Rule], resource: &Resource, kind: Option<PolicyType>) -> Option<&'a Rule> {
    let of = |kind| {
        let is_meant =
            |rule: &&Rule| rule.kind() == kind && Resource::parse(&rule.resource).as_ref() == Some(resource);
        rules.iter().copied().find(is_meant)
    };
    match kind {
        Some(kind) => of(kind),
        None => {
            of(PolicyType::Custom).or_else(|| of(PolicyType::Default).filter(|rule| rule.decision == "Allow"))
        }
    }
}

/// A rule without its resource, as in `Deny Pub from 10.0.0.0/8`.
pub(super) fn rule_text(Rule { decision, actions, source_ips, .. }: &Rule) -> String {
    let from = if source_ips.is_empty() { String::new() } else { format!(" from {}", source_ips.join(",")) };
    format!("{decision} {}{from}", actions.join(","))
}

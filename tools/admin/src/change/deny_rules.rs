//! Finds the changes that would end a `Deny` rule, and so could open what an operator has closed. Pure.
//!
//! Invariant: a resource file or the console weakens no `Deny` without a confirmation. RocketMQ's commands have no such option, and
//! each names what it changes.

use auth::Action;

use super::Mode;
use super::draft::{Draft, Edit};
use super::fields::Rule;
use super::plan::Warning;
use super::rules::rule_text;
use super::user::{Account, SUPER};

impl Draft<'_> {
    /// Requires a confirmation for each `Deny` that these edits remove, replace, narrow, or disable by a promotion to super user.
    pub(super) fn guard_denials(&mut self, user: &str, mode: Mode, edits: &[Edit<'_, Account>]) {
        let advice = if mode == Mode::Put { ". To keep the rule, list it in the user's rules" } else { "" };
        for Edit { before, after, .. } in edits {
            let Some(before) = before else { continue };
            // Without any `Allow`, every request is denied. So a file may revoke all rules of a user.
            if mode == Mode::Put && after.user_type != SUPER && after.rules.values().all(is_denial) {
                continue;
            }
            let is_promoted = before.user_type != SUPER && after.user_type == SUPER;
            for denial in denials(before) {
                if !after.rules.get(&denial.key()).is_some_and(|rule| denies_all_of(rule, denial)) {
                    self.guard_denial(user, denial, advice);
                } else if is_promoted {
                    self.guard_denial(user, denial, ", because no rule applies to a super user");
                }
            }
        }
    }

    /// Requires a confirmation for the end of this rule, if it is a `Deny`. `ending` completes the sentence of the warning.
    pub(super) fn guard_denial(&mut self, user: &str, rule: &Rule, ending: &str) {
        if !self.is_strict() || !is_denial(rule) {
            return;
        }
        let subject = format!("user {user} would lose the rule {} on {}", rule_text(rule), rule.key());
        // Several broker names usually have the same rule, which needs one warning. Those of one user are adjacent.
        let own = format!("user {user} ");
        let mut of_user = self.warnings.iter().rev().take_while(|known| known.subject.starts_with(&own));
        if !of_user.any(|known| known.subject == subject) {
            let warning = Warning::harm(format!("{subject}{ending}"));
            self.warnings.push(Warning { subject, ..warning });
        }
    }
}

fn is_denial(rule: &Rule) -> bool {
    rule.decision == "Deny"
}

fn denials(account: &Account) -> impl Iterator<Item = &Rule> {
    account.rules.values().filter(|rule| is_denial(rule))
}

/// Whether a rule denies every request that `denial` denies for the same resource. Addresses are compared as texts.
fn denies_all_of(rule: &Rule, denial: &Rule) -> bool {
    let has_actions = rule.actions.iter().any(|action| action == Action::All.name())
        || denial.actions.iter().all(|action| rule.actions.contains(action));
    let has_addresses = rule.source_ips.is_empty()
        || (!denial.source_ips.is_empty() && denial.source_ips.iter().all(|ip| rule.source_ips.contains(ip)));
    is_denial(rule) && has_actions && has_addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `decision actions [addresses]`
    fn rule(text: &str) -> Rule {
        let words = Vec::from_iter(text.split(' '));
        let list = |at: usize| {
            words.get(at).into_iter().flat_map(|word| word.split(',')).map(str::to_owned).collect()
        };
        Rule { decision: words[0].to_owned(), actions: list(1), source_ips: list(2), ..Rule::default() }
    }

    #[test]
    fn a_deny_may_grow_but_not_shrink() {
        for (before, after, is_kept) in [
            ("Deny Pub,Sub", "Deny Sub,Pub", true),
            ("Deny Pub", "Deny Pub,Sub", true),
            ("Deny Pub", "Deny All", true),
            ("Deny Pub 10.0.0.1", "Deny Pub", true),
            ("Deny Pub 10.0.0.1", "Deny Pub 10.0.0.2,10.0.0.1", true),
            ("Deny Pub", "Allow Pub", false),
            ("Deny Pub,Sub", "Deny Pub", false),
            ("Deny All", "Deny Pub,Sub", false),
            ("Deny Pub", "Deny Pub 10.0.0.1", false),
            ("Deny Pub 10.0.0.1,10.0.0.2", "Deny Pub 10.0.0.1", false),
        ] {
            assert_eq!(denies_all_of(&rule(after), &rule(before)), is_kept, "{before} -> {after}");
        }
    }
}

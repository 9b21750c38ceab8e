//! A plan while it is made, and what is the same for all kinds of resources. Pure.
//!
//! `topic`, `group`, `user`, `send_limit` and `deletion` add their requests to it.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use config::SendLimits;
use daemon::suggestion;
use serde_json::{Map, Value};

use super::apply::{NameServerWork, Work};
use super::deletion::PopRetries;
use super::error::ChangeError;
use super::fields::{Fields, shown};
use super::holdings::Holdings;
use super::plan::{Difference, Style, Verb, Warning};
use super::targets::Targets;
use super::usage::Risk;
use super::{Change, Mode, Wanted};

pub(super) struct Draft<'a> {
    pub targets: &'a Targets,
    pub holdings: &'a [Holdings],
    pub style: Style,
    pub differences: Vec<Difference>,
    pub warnings: Vec<Warning>,
    /// In the order of `holdings`.
    pub work: Vec<Work>,
    pub name_servers: NameServerWork,
    /// What harms only if the resource is in use, which the brokers are asked afterwards.
    pub risks: Vec<Risk>,
    /// The send limits after the changes, in the order of `holdings` and of their `send_limits`.
    pub send_limits: Vec<Vec<SendLimits>>,
    /// Whether they are sent even if they are the same.
    pub sends_limits: bool,
    /// Found at the first deletion.
    pub pop_retries: OnceLock<PopRetries<'a>>,
}

/// A resource at one broker name, before and after a change.
pub(super) struct Edit<'a, C> {
    /// The position of the broker name in `holdings`.
    pub at: usize,
    pub before: Option<&'a C>,
    pub after: C,
}

impl<C: PartialEq> Edit<'_, C> {
    pub fn is_change(&self) -> bool {
        self.before != Some(&self.after)
    }
}

impl<'a> Draft<'a> {
    pub fn new(targets: &'a Targets, holdings: &'a [Holdings], style: Style) -> Self {
        let limits = |own: &Holdings| own.send_limits.iter().map(|(_, limits)| limits.clone()).collect();
        Self {
            targets,
            holdings,
            style,
            differences: Vec::new(),
            warnings: Vec::new(),
            work: holdings.iter().map(|own| Work::new(&own.master)).collect(),
            name_servers: NameServerWork::new(targets),
            risks: Vec::new(),
            send_limits: holdings.iter().map(limits).collect(),
            sends_limits: false,
            pop_retries: OnceLock::new(),
        }
    }

    pub fn add(&mut self, change: &Change) -> Result<(), ChangeError> {
        match change {
            Change::Topic(wanted) => self.put_topic(wanted),
            Change::Group(wanted) => self.put_group(wanted),
            Change::User(wanted) => self.put_user(wanted),
            Change::SendLimit { of, name, rates } => {
                (0..self.holdings.len()).try_for_each(|at| self.put_send_limit(at, *of, name, *rates))
            }
            Change::AddPassword { user, password } => {
                self.add_password(user, password);
                Ok(())
            }
            Change::DropFormerPassword { user } => {
                self.drop_former_password(user);
                Ok(())
            }
            Change::DeleteTopic { name } => self.delete_topic(name),
            Change::DeleteGroup { name, keeps_offsets } => self.delete_group(name, *keeps_offsets),
            Change::DeleteOffsets { group, topic } => self.delete_offsets(group, topic),
            Change::DeleteUser { name } => self.delete_user(name),
            Change::DeleteRule { user, resource, policy_type } => {
                self.delete_rule(user, resource.as_deref(), *policy_type)
            }
        }
    }

    pub fn is_strict(&self) -> bool {
        self.style == Style::Strict
    }

    pub fn broker(&self, at: usize) -> &'a str {
        &self.holdings[at].master.broker
    }

    /// The resource at each broker name that has it or is to get it. A broker name that lacks it gets it as it is elsewhere.
    pub fn edits<F: Fields>(
        &self,
        what: &str,
        wanted: &Wanted<F>,
        known: impl Fn(&'a Holdings) -> Option<&'a F::Config>,
    ) -> Result<Vec<Edit<'a, F::Config>>, ChangeError> {
        let Wanted { name, mode, fields, defaults, .. } = wanted;
        self.check_brokers(what, fields)?;
        let invalid = |reason| ChangeError::invalid(what, reason);
        let elsewhere = self.holdings.iter().find_map(&known);
        if *mode == Mode::Update && elsewhere.is_none() {
            return Err(ChangeError::Unknown { what: what.to_owned() });
        }
        let mut edits = Vec::new();
        for (at, own) in self.holdings.iter().enumerate() {
            let (before, broker) = (known(own), self.broker(at));
            let is_placed = fields.brokers().is_empty() || fields.brokers().contains_key(broker);
            if before.is_none() && (*mode == Mode::Update || !is_placed) {
                continue;
            }
            // The values that another broker name has for itself are no model.
            let base = before.or_else(|| elsewhere.filter(|_| fields.brokers().is_empty()));
            let fields = fields.for_broker(broker);
            let mut after = base.cloned().unwrap_or_else(|| fields.blank(name));
            for fields in defaults.as_deref().filter(|_| base.is_none()).into_iter().chain(fields.at(broker))
            {
                fields.set(&mut after).map_err(invalid)?;
            }
            edits.push(Edit { at, before, after });
        }
        Ok(edits)
    }

    /// Refuses to create what exists, unless these edits complete an earlier attempt.
    pub fn check_new<C: PartialEq>(what: &str, mode: Mode, edits: &[Edit<'_, C>]) -> Result<(), ChangeError> {
        let is_overwritten = edits.iter().any(|edit| edit.before.is_some() && edit.is_change());
        if mode == Mode::Create && (is_overwritten || edits.iter().all(|edit| edit.before.is_some())) {
            return Err(ChangeError::Exists { what: what.to_owned() });
        }
        Ok(())
    }

    /// Warns of a creation that spreads an existing resource. Only its author knows whether it completes an earlier attempt.
    pub fn warn_if_spread<C>(&mut self, what: &str, mode: Mode, edits: &[Edit<'_, C>]) {
        let having = Vec::from_iter(
            edits.iter().filter(|edit| edit.before.is_some()).map(|edit| self.broker(edit.at)),
        );
        if mode == Mode::Create && !having.is_empty() {
            self.warn(format!(
                "{what} exists already on {}, and would spread to the other broker names",
                having.join(", ")
            ));
        }
    }

    fn check_brokers<F: Fields>(&self, what: &str, fields: &F) -> Result<(), ChangeError> {
        for (broker, inner) in fields.brokers() {
            if !inner.brokers().is_empty() {
                return Err(ChangeError::invalid(
                    what,
                    format!("the values of {broker} cannot have brokers again"),
                ));
            }
            if !self.targets.has(broker) {
                let hint =
                    suggestion::hint(broker, self.holdings.iter().map(|own| own.master.broker.as_str()));
                return Err(ChangeError::invalid(
                    what,
                    format!("the cluster has no broker name {broker}{hint}"),
                ));
            }
        }
        Ok(())
    }

    /// Records how an edit changes its resource. Of a new one, only the fields that differ from `blank` are shown.
    pub fn record_edit<F: Fields>(&mut self, what: &str, edit: &Edit<'_, F::Config>, blank: &F::Config) {
        if edit.is_change() {
            let [before, after] = [edit.before.unwrap_or(blank), &edit.after].map(|one| shown(&F::of(one)));
            let verb = if edit.before.is_some() { Verb::Update } else { Verb::Create };
            self.record(verb, what, changed_fields(verb, &before, &after), edit.at);
        }
    }

    /// Records a difference at one broker name. Those of one resource that are the same become one.
    pub fn record(&mut self, verb: Verb, what: &str, fields: Vec<String>, at: usize) {
        let broker = self.broker(at).to_owned();
        let mut own = self.differences.iter_mut().rev().take_while(|known| known.what == what);
        match own.find(|known| known.verb == verb && known.fields == fields) {
            Some(known) => known.brokers.push(broker),
            None => self.differences.push(Difference {
                verb,
                what: what.to_owned(),
                fields,
                brokers: vec![broker],
            }),
        }
    }

    /// Adds a warning that needs no confirmation, unless the last one says the same.
    pub fn warn(&mut self, text: String) {
        if self.warnings.last().is_none_or(|last| last.text != text) {
            self.warnings.push(Warning::note(text));
        }
    }

    /// Warns if a broker name has not shown the resource that an edit may overwrite.
    pub fn warn_if_unread(&mut self, at: usize) {
        if let Some(denial) = &self.holdings[at].denial {
            self.warn(format!(
                "cannot read the present configuration, so omitted options may get their defaults: {denial}"
            ));
        }
    }
}

/// A line for each field that differs. Attributes count as fields.
fn changed_fields(verb: Verb, before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let mut lines = Vec::new();
    for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        let (before, after) = (before.get(name), after.get(name));
        if name == "attributes" {
            let members =
                |value: Option<&Value>| value.and_then(Value::as_object).cloned().unwrap_or_default();
            lines.extend(changed_fields(verb, &members(before), &members(after)));
        } else if before != after {
            let text = |value: Option<&Value>| match value {
                Some(Value::String(text)) => text.clone(),
                Some(other) => other.to_string(),
                None => "none".to_owned(),
            };
            lines.push(field_line(verb, name, &text(before), &text(after)));
        }
    }
    lines
}

/// How a plan shows the change of one field.
pub(super) fn field_line(verb: Verb, name: &str, before: &str, after: &str) -> String {
    if verb == Verb::Create { format!("{name}: {after}") } else { format!("{name}: {before} -> {after}") }
}

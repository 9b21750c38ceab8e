//! What a list of changes would do, and whom it would harm.

use std::fmt;

use super::apply::{NameServerWork, Work};
use super::deletion::position_of;
use super::draft::Draft;
use super::error::ChangeError;
use super::holdings::{Needs, Survey};
use super::targets::{Missed, NAME_SERVER, Targets};
use super::{Change, Kind, Mode, Wanted, absent_names, order, usage};
use crate::session::Session;

/// The requests that make some changes. It is true when it is made, so apply it at once.
#[derive(Debug)]
pub struct Plan {
    /// What would change, in the order of the changes.
    pub differences: Vec<Difference>,
    /// What the operator should know first.
    pub warnings: Vec<Warning>,
    /// The broker names that the changes concern, and that are down or could not be read. The plan has nothing for them.
    pub missed: Vec<Missed>,
    pub(super) work: Vec<Work>,
    pub(super) name_servers: NameServerWork,
}

/// How one resource changes at some broker names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// What happens to it.
    pub verb: Verb,
    /// The resource, as in `topic orders`.
    pub what: String,
    /// The fields, as in `perm: 6 -> 4`. No password is among the values.
    pub fields: Vec<String>,
    /// The broker names.
    pub brokers: Vec<String>,
}

/// What happens to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// It is new.
    Create,
    /// Some fields change.
    Update,
    /// It is deleted.
    Delete,
}

/// A consequence of a change that its author may not have meant. The console's pages send it back as their confirmation.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Warning {
    /// One or more sentences, without the last full stop.
    pub text: String,
    /// Whether it harms a client or a message, so that the plan is applied only with a confirmation.
    pub needs_confirmation: bool,
    /// The part that stays the same while the figures change.
    pub subject: String,
    /// The messages that the change would discard or hide.
    pub messages: u64,
    /// Whether it affects a connected consumer.
    pub has_consumers: bool,
}

impl Warning {
    /// One that `mqadmin` only prints.
    pub fn note(text: String) -> Self {
        Self { subject: text.clone(), text, ..Self::default() }
    }

    /// One that needs a confirmation.
    pub fn harm(text: String) -> Self {
        Self { needs_confirmation: true, ..Self::note(text) }
    }
}

/// Whose rules a plan follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// Only differences are sent, and every value is checked first.
    Strict,
    /// As RocketMQ's commands do, it sends a request that changes nothing too, needs no permission to read, and lets the broker
    /// judge names and values. A repeated request also completes what a broker's restart has interrupted.
    Command,
}

impl Plan {
    /// Reads what the brokers have, and compares it with the changes. Changes nothing.
    pub async fn make(session: &Session, targets: &Targets, changes: &[Change]) -> Result<Self, ChangeError> {
        let survey = Survey::read(session, targets, &needs(targets, changes, Style::Strict)).await?;
        Self::of_survey(session, targets, survey, changes).await
    }

    /// The same for a caller that has read the brokers already.
    pub(crate) async fn of_survey(
        session: &Session,
        targets: &Targets,
        survey: Survey,
        changes: &[Change],
    ) -> Result<Self, ChangeError> {
        Self::in_style(session, targets, survey, changes, Style::Strict).await
    }

    /// The plan of one of RocketMQ's commands.
    pub(crate) async fn of_command(
        session: &Session,
        targets: &Targets,
        changes: &[Change],
    ) -> Result<Self, ChangeError> {
        let survey = Survey::read(session, targets, &needs(targets, changes, Style::Command)).await?;
        Self::in_style(session, targets, survey, changes, Style::Command).await
    }

    async fn in_style(
        session: &Session,
        targets: &Targets,
        Survey { mut holdings, mut missed }: Survey,
        changes: &[Change],
        style: Style,
    ) -> Result<Self, ChangeError> {
        for own in holdings.iter_mut().filter(|own| own.denial.is_some()) {
            super::topic::fill_from_routes(session, own, changes).await;
        }
        let unaffected = absent_names::take_unaffected(session, &holdings, changes, &mut missed).await?;
        let of_absent = absent_warnings(session, changes, &missed).await?;
        let compared = Vec::from_iter(changes.iter().filter_map(order::compared_topic));
        if let Err(error) = order::read_orders(session, targets, &mut holdings, compared).await {
            missed.push(Missed { broker: NAME_SERVER.to_owned(), error });
        }
        let mut draft = Draft::new(targets, &holdings, style);
        match changes.iter().try_for_each(|change| draft.add(change)) {
            // A broker name that was missed may have the resource.
            Err(ChangeError::Unknown { .. }) if !missed.is_empty() => {
                return Err(ChangeError::Incomplete { applied: Vec::new(), missed });
            }
            added => added?,
        }
        draft.add_send_limits();
        let Draft { differences, mut warnings, work, mut name_servers, risks, .. } = draft;
        name_servers.prepare(session, &work).await?;
        warnings.extend(usage::warnings(session, &risks).await);
        warnings.extend(of_absent);
        if differences.iter().any(|difference| difference.verb != Verb::Delete) {
            warnings.extend(unaffected.iter().map(|name| absent_names::left_out(name)));
        }
        // A pipeline that has nothing to change must not fail for ever because of a name that was retired.
        if differences.is_empty() && style == Style::Strict {
            let unchanged = absent_names::take_unaffected(session, &holdings, &[], &mut missed).await?;
            warnings.extend(unchanged.iter().map(|name| absent_names::left_out(name)));
        }
        Ok(Self { differences, warnings, missed, work, name_servers })
    }
}

/// A broker name that was missed may have unread messages of what is deleted, or the topic that is to be new.
async fn absent_warnings(
    session: &Session,
    changes: &[Change],
    missed: &[Missed],
) -> Result<Vec<Warning>, ChangeError> {
    let mut warnings = Vec::new();
    for change in changes.iter().filter(|_| !missed.is_empty()) {
        let what = match change {
            Change::DeleteTopic { name } => Kind::Topic.what(name),
            Change::DeleteGroup { name, .. } => Kind::Group.what(name),
            Change::DeleteOffsets { group, topic } => position_of(group, topic),
            Change::Topic(Wanted { name, mode: Mode::Create, .. }) => {
                let routed = session.brokers_of(name).await.unwrap_or_default();
                if missed.iter().any(|one| routed.contains_key(&one.broker))
                    || !session.lost_with(name).await?.is_empty()
                {
                    return Err(ChangeError::Exists { what: Kind::Topic.what(name) });
                }
                continue;
            }
            _ => continue,
        };
        warnings.extend(missed.iter().map(|one| {
            let text = format!("{what} would be deleted, and may have unread messages on {one}");
            Warning { subject: format!("{what} on {}", one.broker), ..Warning::harm(text) }
        }));
    }
    Ok(warnings)
}

fn needs(targets: &Targets, changes: &[Change], style: Style) -> Needs {
    let is_strict = style == Style::Strict;
    let mut needs = Needs { tolerates_denial: !is_strict, ..Needs::default() };
    for change in changes {
        match change {
            Change::Topic(wanted) => {
                // The table also tells which topics are the system's.
                needs.topics |= is_strict || changes.len() > 1;
                needs.topic = Some(wanted.name.clone());
                let mut all = wanted.fields.brokers.values().chain([&wanted.fields]);
                needs.send_limits |= all.any(|fields| fields.send_limit.is_some());
            }
            Change::Group(_) => needs.groups = true,
            Change::User(wanted) => {
                // A repeated creation leaves out the broker names that have the user.
                let is_creation = wanted.mode == Mode::Create && wanted.fields.rules.is_none();
                needs.users |= is_strict || (is_creation && targets.masters.len() > 1);
                needs.users |= wanted.fields.is_only_password || wanted.fields.user_status.is_some();
                // The broker names that lack the user get it with its rules.
                needs.rules |= is_strict && is_creation;
                // These also tell whether a broker has former passwords.
                needs.send_limits |= is_strict && wanted.fields.has_password();
                for fields in wanted.fields.brokers.values().chain([&wanted.fields]) {
                    // A promotion to super user disables the user's `Deny` rules.
                    needs.rules |= is_strict && (fields.rules.is_some() || fields.user_type.is_some());
                    needs.send_limits |= fields.send_limit.is_some();
                }
            }
            Change::SendLimit { .. } => (needs.send_limits, needs.tolerates_denial) = (true, false),
            Change::AddPassword { .. } | Change::DropFormerPassword { .. } | Change::DeleteOffsets { .. } => {
            }
            Change::DeleteTopic { .. } => {
                (needs.topics, needs.groups, needs.send_limits) = (true, true, true)
            }
            Change::DeleteGroup { .. } => (needs.topics, needs.groups) = (true, true),
            Change::DeleteUser { .. } => {
                (needs.users, needs.send_limits) = (true, true);
                needs.rules |= is_strict;
            }
            Change::DeleteRule { .. } => (needs.users, needs.rules) = (true, true),
        }
    }
    needs
}

impl Verb {
    /// `create`, `update` or `delete`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} on {}", self.verb.name(), self.what, self.brokers.join(", "))?;
        self.fields.iter().try_for_each(|field| write!(out, "\n    {field}"))
    }
}

/// The console's tasks move between threads.
const _: fn(&Session, &[Change]) = |session, changes| {
    fn is_send(_: impl Send) {}
    is_send(async {
        let targets = Targets::of(session, None).await?;
        Plan::make(session, &targets, changes).await?.apply(session, false).await
    });
};

//! What a list of changes would do, and whom it would harm.

pub(crate) mod apply;

use std::fmt;

use super::cluster_state::{ClusterState, TableSelection};
use super::error::ChangeError;
use super::plan_builder::PlanBuilder;
use super::plan_builder::deletion::offsets_label;
use super::plan_builder::order_conf;
use super::targets::{ChangeTargets, MissedBroker, NAME_SERVER};
use super::{ResourceChange, ResourceKind, ResourceSpec, WriteMode, absent_brokers, impact};
use crate::session::Session;
use apply::{BrokerWork, NameServerWork};

/// The requests that make some changes. It is true when it is made, so apply it at once.
#[derive(Debug)]
pub struct ChangePlan {
    /// What would change, in the order of the changes.
    pub differences: Vec<ResourceDiff>,
    /// What the operator should know first.
    pub warnings: Vec<PlanWarning>,
    /// The broker names that the changes concern, and that are down or could not be read. The plan has nothing for them.
    pub missed: Vec<MissedBroker>,
    pub(super) work: Vec<BrokerWork>,
    pub(super) name_servers: NameServerWork,
}

/// How one resource changes at some broker names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceDiff {
    /// What happens to it.
    pub verb: ChangeVerb,
    /// The resource, as in `topic orders`.
    pub resource: String,
    /// The fields, as in `perm: 6 -> 4`. No password is among the values.
    pub fields: Vec<String>,
    /// The broker names.
    pub brokers: Vec<String>,
}

/// What happens to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeVerb {
    /// It is new.
    Create,
    /// Some fields change.
    Update,
    /// It is deleted.
    Delete,
}

/// A consequence of a change that its author may not have meant. The console's pages send it back as their confirmation.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PlanWarning {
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

impl PlanWarning {
    /// One that `mqadmin` only prints.
    pub fn advisory(text: String) -> Self {
        Self { subject: text.clone(), text, ..Self::default() }
    }

    /// One that needs a confirmation.
    pub fn blocking(text: String) -> Self {
        Self { needs_confirmation: true, ..Self::advisory(text) }
    }
}

/// Whose rules a plan follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlanStyle {
    /// Only differences are sent, and every value is checked first.
    Strict,
    /// As RocketMQ's commands do, it sends a request that changes nothing too, needs no permission to read, and lets the broker
    /// judge names and values. A repeated request also completes what a broker's restart has interrupted.
    Command,
}

impl ChangePlan {
    /// Reads what the brokers have, and compares it with the changes. Changes nothing.
    pub async fn build(
        session: &Session,
        targets: &ChangeTargets,
        changes: &[ResourceChange],
    ) -> Result<Self, ChangeError> {
        let cluster_state =
            ClusterState::read(session, targets, &required_tables(targets, changes, PlanStyle::Strict))
                .await?;
        Self::from_state(session, targets, cluster_state, changes).await
    }

    /// The same for a caller that has read the brokers already.
    pub(crate) async fn from_state(
        session: &Session,
        targets: &ChangeTargets,
        cluster_state: ClusterState,
        changes: &[ResourceChange],
    ) -> Result<Self, ChangeError> {
        Self::build_with_style(session, targets, cluster_state, changes, PlanStyle::Strict).await
    }

    /// The plan of one of RocketMQ's commands.
    pub(crate) async fn for_command(
        session: &Session,
        targets: &ChangeTargets,
        changes: &[ResourceChange],
    ) -> Result<Self, ChangeError> {
        let cluster_state =
            ClusterState::read(session, targets, &required_tables(targets, changes, PlanStyle::Command))
                .await?;
        Self::build_with_style(session, targets, cluster_state, changes, PlanStyle::Command).await
    }

    async fn build_with_style(
        session: &Session,
        targets: &ChangeTargets,
        ClusterState { brokers: mut states, mut missed }: ClusterState,
        changes: &[ResourceChange],
        style: PlanStyle,
    ) -> Result<Self, ChangeError> {
        for state in states.iter_mut().filter(|state| state.denial.is_some()) {
            super::plan_builder::topic::fill_from_routes(session, state, changes).await;
        }
        let unaffected = absent_brokers::take_unaffected(session, &states, changes, &mut missed).await?;
        let absence_warnings = absent_warnings(session, changes, &missed).await?;
        let compared = Vec::from_iter(changes.iter().filter_map(order_conf::topic_to_compare));
        if let Err(error) = order_conf::read_order_confs(session, targets, &mut states, compared).await {
            missed.push(MissedBroker { broker: NAME_SERVER.to_owned(), error });
        }
        let mut builder = PlanBuilder::new(targets, &states, style);
        match changes.iter().try_for_each(|change| builder.add(change)) {
            // A broker name that was missed may have the resource.
            Err(ChangeError::NotFound { .. }) if !missed.is_empty() => {
                return Err(ChangeError::Incomplete { applied: Vec::new(), missed });
            }
            result => result?,
        }
        builder.add_send_limits();
        let PlanBuilder { differences, mut warnings, work, mut name_servers, risks, .. } = builder;
        name_servers.prepare(session, &work).await?;
        warnings.extend(impact::assess_risks(session, &risks).await);
        warnings.extend(absence_warnings);
        if differences.iter().any(|difference| difference.verb != ChangeVerb::Delete) {
            warnings.extend(unaffected.iter().map(|name| absent_brokers::exclusion_warning(name)));
        }
        // A pipeline that has nothing to change must not fail for ever because of a name that was retired.
        if differences.is_empty() && style == PlanStyle::Strict {
            let unchanged = absent_brokers::take_unaffected(session, &states, &[], &mut missed).await?;
            warnings.extend(unchanged.iter().map(|name| absent_brokers::exclusion_warning(name)));
        }
        Ok(Self { differences, warnings, missed, work, name_servers })
    }
}

/// A broker name that was missed may have unread messages of what is deleted, or the topic that is to be new.
async fn absent_warnings(
    session: &Session,
    changes: &[ResourceChange],
    missed: &[MissedBroker],
) -> Result<Vec<PlanWarning>, ChangeError> {
    let mut warnings = Vec::new();
    for change in changes.iter().filter(|_| !missed.is_empty()) {
        let resource = match change {
            ResourceChange::DeleteTopic { name } => ResourceKind::Topic.label(name),
            ResourceChange::DeleteGroup { name, .. } => ResourceKind::Group.label(name),
            ResourceChange::DeleteOffsets { group, topic } => offsets_label(group, topic),
            ResourceChange::Topic(ResourceSpec { name, mode: WriteMode::Create, .. }) => {
                let routed = session.brokers_of(name).await.unwrap_or_default();
                if missed.iter().any(|missed_broker| routed.contains_key(&missed_broker.broker))
                    || !session.lost_brokers_with_topic(name).await?.is_empty()
                {
                    return Err(ChangeError::AlreadyExists { resource: ResourceKind::Topic.label(name) });
                }
                continue;
            }
            _ => continue,
        };
        warnings.extend(missed.iter().map(|missed_broker| {
            let text =
                format!("{resource} would be deleted, and may have unread messages on {missed_broker}");
            PlanWarning {
                subject: format!("{resource} on {}", missed_broker.broker),
                ..PlanWarning::blocking(text)
            }
        }));
    }
    Ok(warnings)
}

fn required_tables(targets: &ChangeTargets, changes: &[ResourceChange], style: PlanStyle) -> TableSelection {
    let is_strict = style == PlanStyle::Strict;
    let mut tables = TableSelection { tolerates_denial: !is_strict, ..TableSelection::default() };
    for change in changes {
        match change {
            ResourceChange::Topic(spec) => {
                // The table also tells which topics are the system's.
                tables.topics |= is_strict || changes.len() > 1;
                tables.topic = Some(spec.name.clone());
                let mut layers = spec.fields.brokers.values().chain([&spec.fields]);
                tables.send_limits |= layers.any(|fields| fields.send_limit.is_some());
            }
            ResourceChange::Group(_) => tables.groups = true,
            ResourceChange::User(spec) => {
                // A repeated creation leaves out the broker names that have the user.
                let is_creation = spec.mode == WriteMode::Create && spec.fields.rules.is_none();
                tables.users |= is_strict || (is_creation && targets.masters.len() > 1);
                tables.users |= spec.fields.is_only_password || spec.fields.user_status.is_some();
                // The broker names that lack the user get it with its rules.
                tables.rules |= is_strict && is_creation;
                // These also tell whether a broker has former passwords.
                tables.send_limits |= is_strict && spec.fields.has_password();
                for fields in spec.fields.brokers.values().chain([&spec.fields]) {
                    // A promotion to super user disables the user's `Deny` rules.
                    tables.rules |= is_strict && (fields.rules.is_some() || fields.user_type.is_some());
                    tables.send_limits |= fields.send_limit.is_some();
                }
            }
            ResourceChange::SendLimit { .. } => (tables.send_limits, tables.tolerates_denial) = (true, false),
            ResourceChange::AddPassword { .. }
            | ResourceChange::DropFormerPassword { .. }
            | ResourceChange::DeleteOffsets { .. } => {}
            ResourceChange::DeleteTopic { .. } => {
                (tables.topics, tables.groups, tables.send_limits) = (true, true, true)
            }
            ResourceChange::DeleteGroup { .. } => (tables.topics, tables.groups) = (true, true),
            ResourceChange::DeleteUser { .. } => {
                (tables.users, tables.send_limits) = (true, true);
                tables.rules |= is_strict;
            }
            ResourceChange::DeleteRule { .. } => (tables.users, tables.rules) = (true, true),
        }
    }
    tables
}

impl ChangeVerb {
    /// `create`, `update` or `delete`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Delete => "delete",
        }
    }
}

impl fmt::Display for ResourceDiff {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} on {}", self.verb.name(), self.resource, self.brokers.join(", "))?;
        self.fields.iter().try_for_each(|field| write!(out, "\n    {field}"))
    }
}

/// The console's tasks move between threads.
const _: fn(&Session, &[ResourceChange]) = |session, changes| {
    fn is_send(_: impl Send) {}
    is_send(async {
        let targets = ChangeTargets::for_cluster(session, None).await?;
        ChangePlan::build(session, &targets, changes).await?.apply(session, false).await
    });
};

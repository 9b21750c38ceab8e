//! Builds the plan for a list of changes: differences, warnings and requests.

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
use apply::{BrokerRequests, NameServerUpdates};

/// The requests that carry out a list of changes. A plan goes stale, so apply it at once.
#[derive(Debug)]
pub struct ChangePlan {
    /// What would change, in the order of the changes.
    pub differences: Vec<ResourceDiff>,
    /// What the operator should know before applying the plan.
    pub warnings: Vec<PlanWarning>,
    /// The affected broker names that are down or unreadable. The plan has no requests for them.
    pub missed: Vec<MissedBroker>,
    pub(super) broker_requests: Vec<BrokerRequests>,
    pub(super) name_servers: NameServerUpdates,
}

/// How one resource changes at some broker names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceDiff {
    /// The kind of change.
    pub verb: ChangeVerb,
    /// The resource, as in `topic orders`.
    pub resource: String,
    /// The changed fields, as in `perm: 6 -> 4`. Never shows a password.
    pub fields: Vec<String>,
    /// The broker names.
    pub brokers: Vec<String>,
}

/// What happens to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeVerb {
    /// The resource is created.
    Create,
    /// Some fields change.
    Update,
    /// The resource is deleted.
    Delete,
}

/// A possibly unintended consequence of a change. The web console sends it back to confirm it.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PlanWarning {
    /// One or more sentences, without the last full stop.
    pub text: String,
    /// Whether clients or messages are affected, so that the plan needs a confirmation.
    pub needs_confirmation: bool,
    /// Identifies the warning: stays the same when the counts in `text` change.
    pub subject: String,
    /// The messages that the change would discard or hide.
    pub messages: u64,
    /// Whether it affects a connected consumer.
    pub has_consumers: bool,
}

impl PlanWarning {
    /// A warning that needs no confirmation.
    pub fn advisory(text: String) -> Self {
        Self { subject: text.clone(), text, ..Self::default() }
    }

    /// A warning that needs a confirmation.
    pub fn blocking(text: String) -> Self {
        Self { needs_confirmation: true, ..Self::advisory(text) }
    }
}

/// How a plan validates changes and chooses requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlanStyle {
    /// For resource files and the console: only differences are sent, and every value is checked first.
    Strict,
    /// Like RocketMQ's commands: sends no-op requests too, needs no read permission, and leaves validation to the
    /// broker. Resending also completes what a broker restart interrupted.
    Command,
}

impl ChangePlan {
    /// Reads the brokers' state, and compares it with the changes. Changes nothing.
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

    /// Like [`Self::build`], for a caller that has already read the state.
    pub(crate) async fn from_state(
        session: &Session,
        targets: &ChangeTargets,
        cluster_state: ClusterState,
        changes: &[ResourceChange],
    ) -> Result<Self, ChangeError> {
        Self::build_with_style(session, targets, cluster_state, changes, PlanStyle::Strict).await
    }

    pub(crate) async fn build_like_rocketmq(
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
        let unaffected =
            absent_brokers::take_unaffected_brokers(session, &states, changes, &mut missed).await?;
        let absence_warnings = missed_broker_warnings(session, changes, &missed).await?;
        let compared = Vec::from_iter(changes.iter().filter_map(order_conf::topic_to_compare));
        if let Err(error) = order_conf::read_order_confs(session, targets, &mut states, compared).await {
            missed.push(MissedBroker { broker: NAME_SERVER.to_owned(), error });
        }
        // The builder does no I/O, so everything that it compares has been read above.
        let mut builder = PlanBuilder::new(targets, &states, style);
        match changes.iter().try_for_each(|change| builder.add(change)) {
            // A broker name that was missed may have the resource.
            Err(ChangeError::NotFound { .. }) if !missed.is_empty() => {
                return Err(ChangeError::Incomplete { applied: Vec::new(), missed });
            }
            result => result?,
        }
        // All send limits share one setting, so write it once, after the last change.
        builder.add_send_limit_requests();
        let PlanBuilder { differences, mut warnings, broker_requests, mut name_servers, risks, .. } = builder;
        name_servers.prepare(session, &broker_requests).await?;
        warnings.extend(impact::assess_risks(session, &risks).await);
        warnings.extend(absence_warnings);
        if differences.iter().any(|difference| difference.verb != ChangeVerb::Delete) {
            warnings.extend(unaffected.iter().map(|name| absent_brokers::exclusion_warning(name)));
        }
        // A CI pipeline with nothing to change must not keep failing because of a broker name that is long gone.
        if differences.is_empty() && style == PlanStyle::Strict {
            let unchanged =
                absent_brokers::take_unaffected_brokers(session, &states, &[], &mut missed).await?;
            warnings.extend(unchanged.iter().map(|name| absent_brokers::exclusion_warning(name)));
        }
        Ok(Self { differences, warnings, missed, broker_requests, name_servers })
    }
}

/// Warns that an unreachable broker name may have unread messages of a deleted resource. Fails if such a name has a topic
/// that is to be created.
async fn missed_broker_warnings(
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
                let routed = session.brokers_of_topic(name).await.unwrap_or_default();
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
    let mut tables = TableSelection { treats_denied_as_empty: !is_strict, ..TableSelection::default() };
    for change in changes {
        match change {
            ResourceChange::Topic(spec) => {
                // The full table also identifies the system topics.
                tables.topics |= is_strict || changes.len() > 1;
                tables.topic = Some(spec.name.clone());
                let mut layers = spec.fields.brokers.values().chain([&spec.fields]);
                tables.send_limits |= layers.any(|fields| fields.send_limit.is_some());
            }
            ResourceChange::Group(_) => tables.groups = true,
            ResourceChange::User(spec) => {
                // A repeated creation skips the broker names that have the user.
                let is_creation = spec.mode == WriteMode::Create && spec.fields.rules.is_none();
                tables.users |= is_strict || (is_creation && targets.masters.len() > 1);
                tables.users |= spec.fields.is_only_password || spec.fields.user_status.is_some();
                // Broker names without the user also get its existing rules.
                tables.rules |= is_strict && is_creation;
                // The setting reveals a Trireme broker, and only those keep a replaced password valid.
                tables.send_limits |= is_strict && spec.fields.has_password();
                for fields in spec.fields.brokers.values().chain([&spec.fields]) {
                    // A promotion to super user disables the user's `Deny` rules.
                    tables.rules |= is_strict && (fields.rules.is_some() || fields.user_type.is_some());
                    tables.send_limits |= fields.send_limit.is_some();
                }
            }
            ResourceChange::SendLimit { .. } => {
                (tables.send_limits, tables.treats_denied_as_empty) = (true, false)
            }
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

/// Asserts that planning and applying are `Send`, as the console's tasks require.
const _: fn(&Session, &[ResourceChange]) = |session, changes| {
    fn is_send(_: impl Send) {}
    is_send(async {
        let targets = ChangeTargets::for_cluster(session, None).await?;
        ChangePlan::build(session, &targets, changes).await?.apply(session, false).await
    });
};

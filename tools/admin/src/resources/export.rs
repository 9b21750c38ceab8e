//! `exportResources`: prints a cluster's non-system resources in the format of `applyResources`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use config::LimitScope;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::change::cluster_state::{BrokerResourceState, ClusterState, TableSelection};
use crate::change::fields::{ResourceFields, non_null_fields};
use crate::change::{
    ChangeTargets, GroupFields, MissedBroker, SendRates, TopicFields, UserFields, read_order_confs,
};
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::warn;

pub(crate) const COMMAND: Command = Command {
    name: "exportResources",
    about: "Print the topics, consumer groups, users and rules as YAML, without passwords.",
    options: &[Opt::value("c", "clusterName", "of this cluster").required().default_to_only_cluster()],
    run: |ctx| Box::pin(run(ctx)),
};

/// The fields that an entry has even with their default values, so that `applyResources` notices when they drift.
const ALWAYS_EXPORTED: [&str; 11] = [
    "readQueueNums",
    "writeQueueNums",
    "perm",
    "order",
    "consumeEnable",
    "consumeBroadcastEnable",
    "consumeMessageOrderly",
    "retryMaxTimes",
    "userType",
    "userStatus",
    "rules",
];

type ExportEntry = Map<String, Value>;

#[derive(Serialize)]
struct ResourceExport<'a> {
    topics: BTreeMap<&'a str, ExportEntry>,
    groups: BTreeMap<&'a str, ExportEntry>,
    users: BTreeMap<&'a str, ExportEntry>,
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let targets = ChangeTargets::for_cluster(ctx.session, ctx.args.value("c")).await?;
    let mut cluster_state = ClusterState::read(ctx.session, &targets, &TableSelection::all()).await?;
    let names = Vec::from_iter(cluster_state.topic_names().into_iter().map(str::to_owned));
    if let Err(error) = read_order_confs(ctx.session, &targets, &mut cluster_state.brokers, names).await {
        warn(&format!("a name server did not return its order configurations: {error}"));
    }
    let export = ResourceExport {
        topics: section(&cluster_state, cluster_state.topic_names(), |state, name| {
            let config = state.topics.get(name)?;
            Some(TopicFields {
                order_queue_nums: state.custom_order_queue_count(config),
                send_limit: send_rates(state, LimitScope::Topic, name),
                ..TopicFields::from_config(config)
            })
        }),
        groups: section(&cluster_state, cluster_state.group_names(), |state, name| {
            state.groups.get(name).map(GroupFields::from_config)
        }),
        users: section(&cluster_state, cluster_state.user_names(), |state, name| {
            Some(UserFields {
                send_limit: send_rates(state, LimitScope::User, name),
                ..UserFields::from_config(state.users.get(name)?)
            })
        }),
    };
    let incomplete_lines =
        cluster_state.missed.iter().map(|missed| format!("# Incomplete: {} was not read.\n", missed.broker));
    let text = String::from_iter(incomplete_lines) + &serde_saphyr::to_string(&export)?;
    ctx.out.show(&text, JsonObject::from_body(&protocol::json::parse(&serde_json::to_vec(&export)?)?))?;
    let missed = Vec::from_iter(cluster_state.missed.iter().map(MissedBroker::to_string));
    ensure!(
        missed.is_empty(),
        "the export is missing {}. Repeat it when every broker name is up",
        missed.join(", ")
    );
    Ok(())
}

fn section<'a, F: ResourceFields>(
    cluster_state: &ClusterState,
    names: BTreeSet<&'a str>,
    fields_at: impl Fn(&BrokerResourceState, &str) -> Option<F>,
) -> BTreeMap<&'a str, ExportEntry> {
    let mut defaults = non_null_fields(&F::from_config(&F::default().default_config("")));
    defaults.retain(|name, _| !ALWAYS_EXPORTED.contains(&name.as_str()));
    let entry = |name: &'a str| {
        let entry_at = |state: &BrokerResourceState| {
            Some((state.master.broker.clone(), non_null_fields(&fields_at(state, name)?)))
        };
        let by_broker = Vec::from_iter(cluster_state.brokers.iter().filter_map(entry_at));
        let is_everywhere = by_broker.len() == cluster_state.brokers.len();
        let mut entry = merge_entries(by_broker, is_everywhere);
        entry.retain(|name, value| defaults.get(name) != Some(value));
        (name, entry)
    };
    names.into_iter().map(entry).collect()
}

/// Keeps the fields common to all broker names at the top level, and puts the rest into `brokers`. If a resource exists
/// on only some broker names, `brokers` lists those.
fn merge_entries(mut by_broker: Vec<(String, ExportEntry)>, is_everywhere: bool) -> ExportEntry {
    let mut common = by_broker[0].1.clone();
    common.retain(|name, value| by_broker.iter().all(|(_, entry)| entry.get(name) == Some(value)));
    by_broker.iter_mut().for_each(|(_, entry)| entry.retain(|name, _| !common.contains_key(name)));
    if !is_everywhere || by_broker.iter().any(|(_, entry)| !entry.is_empty()) {
        common.insert("brokers".to_owned(), Value::from_iter(by_broker));
    }
    common
}

fn send_rates(state: &BrokerResourceState, scope: LimitScope, name: &str) -> Option<SendRates> {
    let limit = state.send_limits.first()?.1.get(scope, name)?;
    Some(SendRates { messages: Some(limit.messages), bytes: Some(limit.bytes) })
}

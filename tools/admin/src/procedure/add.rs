//! `addBroker`: copies a cluster's metadata to a new broker name, and then opens it to producers.
//!
//! Invariant: the broker name is closed to producers (has no write permission) from before it gets a topic until every
//! consumer group has its initial offsets there.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use diagnostics::{AWAITS_ADDITION, Diagnostics};
use protocol::body::BrokerData;
use protocol::{RemotingCommand, RequestCode, perm};

use super::access::AccessMetadata;
use super::broker_kind::BrokerKind;
use super::copy_step::CopyStep;
use super::metadata::{BrokerMetadata, MissingMetadata, SETTING_NOUN};
use super::other_brokers::{BrokerState, OtherBrokers};
use super::{
    BROKER, DRY_RUN, PERMISSION_KEY, go_consumers, join_commas, print_line, require_master_address, rocketmq,
    set_permission, slave_addresses, warn_if_not_persisted,
};
use crate::broker_options::find_broker;
use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::format_list;
use crate::options::Opt;
use crate::output::Output;
use crate::session::Session;

pub(crate) const COMMAND: Command = Command {
    name: "addBroker",
    about: "Give a new broker name the settings, users, ACLs, groups, send limits and topics of its cluster, and open it to producers.",
    options: &[
        BROKER,
        DRY_RUN,
        Opt::broker_name("f", "fromBroker", "copy only from this broker [default: all of the cluster]"),
        Opt::flag("", "keepOrder", "leave out ordered topics, whose keys would move to other queues"),
        Opt::flag("", "ifNew", "change nothing unless it waits to be added, with brokerPermission=5"),
        Opt::value(
            "",
            "broadcastWait",
            "seconds for broadcasting consumers to find the queues [default: 55]",
        ),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// RocketMQ's consumers refresh their routes every 30 s, and rebalance every 20 s.
const BROADCAST_WAIT_SECONDS: u32 = 55;

#[derive(Clone, Copy)]
struct CopyOptions<'a> {
    /// The only broker name to copy from.
    from: Option<&'a str>,
    omits_ordered_topics: bool,
}

struct AddBrokerPlan {
    /// The state of the new name's leader or master.
    target: BrokerState,
    broker_kind: BrokerKind,
    /// The addresses of a master's slaves, which replicate its metadata but not its settings.
    slaves: Vec<String>,
    permission: i32,
    missing: MissingMetadata,
    /// The steps for each slave, by address. RocketMQ's slaves do not replicate users and ACLs.
    slave_steps: Vec<(String, CopyStep)>,
    /// The addresses of the other broker names.
    others: Vec<String>,
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let CommandContext { session, args, out } = ctx;
    let wait: u32 = args.number("broadcastWait")?.unwrap_or(BROADCAST_WAIT_SECONDS);
    let broker = find_broker(session, args.required("b")).await?;
    let name = &broker.broker_name;
    if args.has("ifNew") {
        let state = BrokerState::fetch(session, require_master_address(&broker)?).await?;
        if state.permission() != Some(AWAITS_ADDITION) {
            return print_line(out, format!("{name} does not wait to be added, so nothing was changed."));
        }
    }
    let from = match args.value("f") {
        Some(from) => Some(find_broker(session, from).await?.broker_name),
        None => None,
    };
    let options = CopyOptions { from: from.as_deref(), omits_ordered_topics: args.has("keepOrder") };
    let refused = || format!("cannot add {name}");
    let first = build_plan(session, &broker, options).await.with_context(refused)?;
    let AddBrokerPlan { target, broker_kind, permission, missing, slave_steps, others, .. } = &first;
    let closed = (permission | perm::READ) & !perm::WRITE;
    // With `--ifNew`, the bit INHERIT was only a marker.
    let open = if args.has("ifNew") { perm::READ } else { closed } | perm::WRITE;
    // If the operator named the old broker by mistake, the new one's defaults would overwrite its configuration.
    ensure!(
        *permission != open || from.is_some() || missing.overwritten.is_empty(),
        "{name} already accepts sends, and these would be overwritten: {}. If it is the name to add, name the source with -f",
        format_list(&missing.overwritten)
    );
    let must_close = missing.adds_queues || *permission != open;
    if must_close && *broker_kind != BrokerKind::Trireme && target.is_open() {
        let groups = go_consumers::groups(&rocketmq::consumers(session, target).await?);
        if let Some(refusal) = go_consumers::reason_not_to_close(name, &groups) {
            bail!(refusal);
        }
    }
    let (grpc_groups, has_broadcasting) = inspect_consumers(session, others).await;
    ensure!(
        *broker_kind == BrokerKind::Trireme || !must_close || grpc_groups.is_empty(),
        "Trireme's gRPC endpoint refuses a topic that has queues on RocketMQ, so these groups would stop: {}. First move all \
         gRPC producers and consumers to RocketMQ's proxy",
        join_commas(grpc_groups)
    );
    let waits = must_close && wait > 0 && has_broadcasting;
    let mut lines = Vec::from_iter(
        must_close.then(|| format!("Keep it closed to producers: {PERMISSION_KEY}={closed}.")),
    );
    lines.extend(slave_steps.iter().map(|(slave, step)| {
        format!("Give its slave {slave} {}: {}.", step.count_text(), format_list(&step.names))
    }));
    lines.extend(missing.steps.iter().map(|step| {
        // List every changed setting, without truncation.
        let names =
            if step.noun == SETTING_NOUN { join_commas(&step.names) } else { format_list(&step.names) };
        format!("Give it {}: {names}.", step.count_text())
    }));
    lines.extend(waits.then(|| format!("Wait {wait} s, in which broadcasting consumers find its queues.")));
    lines.extend(must_close.then(|| format!("Open it to producers: {PERMISSION_KEY}={open}.")));
    print_line(
        out,
        format!("Plan for {name}:{}", if lines.is_empty() { " nothing is missing." } else { "" }),
    )?;
    (1..).zip(lines).try_for_each(|(number, line)| print_line(out, format!("  {number}. {line}")))?;
    missing.notes.iter().try_for_each(|note| print_line(out, format!("Note: {note}")))?;
    if args.has(DRY_RUN.key()) {
        return print_line(out, "Nothing was changed.");
    }
    let unfinished = || format!("{name} is not complete; repeat the command");
    if must_close {
        set_permission(session, out, &target.address, closed).await?;
    }
    execute_plan(session, out, &first).await.with_context(unfinished)?;
    if waits {
        print_line(out, format!("Waiting {wait} s for broadcasting consumers."))?;
        tokio::time::sleep(Duration::from_secs(wait.into())).await;
    }
    if must_close {
        // Plan again: groups and topics may have been created meanwhile, and the leader may have changed.
        let second = build_plan(session, &find_broker(session, name).await?, options)
            .await
            .with_context(unfinished)?;
        execute_plan(session, out, &second).await.with_context(unfinished)?;
        for address in second.slaves.iter().chain([&second.target.address]) {
            set_permission(session, out, address, open).await.with_context(unfinished)?;
        }
    }
    print_line(out, format!("Done: {name} accepts sends. Clients find it within 30 s."))
}

async fn build_plan(
    session: &Session,
    broker: &BrokerData,
    options: CopyOptions<'_>,
) -> anyhow::Result<AddBrokerPlan> {
    let CopyOptions { from, omits_ordered_topics } = options;
    let target = BrokerState::fetch(session, require_master_address(broker)?).await?;
    let other_brokers = OtherBrokers::fetch(session, broker).await?;
    let failures = other_brokers.failures.join("; ");
    ensure!(failures.is_empty() || from.is_some(), "{failures}. With -f the command continues without it");
    let mut sources = Vec::new();
    for (_, state) in other_brokers.by_name.iter().filter(|(name, _)| from.is_none_or(|from| from == *name)) {
        sources.push(BrokerMetadata::fetch(session, state).await?);
    }
    ensure!(
        from.is_none() || !sources.is_empty(),
        "-f must name another broker name of cluster {} that responds. {failures}",
        broker.cluster
    );
    let metadata = BrokerMetadata::fetch(session, &target).await?;
    let mut missing = metadata.missing(&sources, &other_brokers.groups_by_topic(), omits_ordered_topics)?;
    missing.notes.extend(other_brokers.failures.iter().cloned());
    if sources.is_empty() {
        missing.notes.push(format!("its cluster {} has no other broker name to copy from", broker.cluster));
    }
    let broker_kind = metadata.broker_kind;
    let mut slave_steps = Vec::new();
    for slave in slave_addresses(broker).filter(|_| broker_kind != BrokerKind::Trireme) {
        let source_access = Vec::from_iter(sources.iter().map(|source| &source.access));
        let steps = async {
            let access =
                AccessMetadata::fetch(session, slave, broker_kind, &session.fetch_settings(slave).await?)
                    .await?;
            // The notes would repeat those about the master.
            access.missing_steps(&source_access, &mut Vec::new())
        };
        let steps = steps.await.with_context(|| format!("at its slave {slave}"))?;
        slave_steps.extend(steps.into_iter().map(|step| (slave.clone(), step)));
    }
    let shares_settings =
        broker_kind == BrokerKind::Trireme && target.settings.get("enableDLegerCommitLog") == Some("true");
    Ok(AddBrokerPlan {
        broker_kind,
        slaves: slave_addresses(broker).filter(|_| !shares_settings).cloned().collect(),
        permission: target
            .permission()
            .with_context(|| format!("it does not report its {PERMISSION_KEY}"))?,
        target,
        missing,
        slave_steps,
        others: other_brokers.by_name.values().map(|state| state.address.clone()).collect(),
    })
}

/// The groups with gRPC members at these brokers, and whether a broadcasting consumer may be connected. Such a consumer
/// starts at the end of a new queue, so it must find the queue before the producers do.
async fn inspect_consumers(session: &Session, addresses: &[String]) -> (BTreeSet<String>, bool) {
    let (mut grpc_groups, mut has_broadcasting) = (BTreeSet::new(), false);
    for address in addresses {
        let facts = fetch_diagnostics(session, address).await;
        has_broadcasting |= facts.is_none();
        for (group, members) in facts.into_iter().flat_map(|facts| facts.consumers) {
            has_broadcasting |= members.iter().any(|member| member.is_broadcasting);
            grpc_groups.extend(members.iter().any(|member| member.is_grpc).then_some(group));
        }
    }
    (grpc_groups, has_broadcasting)
}

/// Fetches a Trireme broker's diagnostics. Skips RocketMQ, which up to 4.9.0 never responds to an unknown request.
async fn fetch_diagnostics(session: &Session, address: &str) -> Option<Diagnostics> {
    BrokerKind::detect(session, address)
        .await
        .ok()
        .filter(|broker_kind| *broker_kind == BrokerKind::Trireme)?;
    let response = session.call(address, RemotingCommand::request(RequestCode::GetDiagnostics)).await.ok()?;
    serde_json::from_slice(&response.body).ok()
}

async fn execute_plan(session: &Session, out: &mut dyn Output, plan: &AddBrokerPlan) -> anyhow::Result<()> {
    for (slave, step) in &plan.slave_steps {
        let what = format!("its slave {slave} {}", step.count_text());
        for request in &step.requests {
            session.call(slave, request.clone()).await.with_context(|| format!("cannot give {what}"))?;
        }
        print_line(out, format!("Gave {what}."))?;
    }
    for step in &plan.missing.steps {
        let what = step.count_text();
        for request in &step.requests {
            // Update the master last: a rerun checks only there for what is missing.
            let is_setting = request.code == RequestCode::UpdateBrokerConfig.number();
            for address in plan.slaves.iter().filter(|_| is_setting).chain([&plan.target.address]) {
                let response = session.call(address, request.clone()).await;
                warn_if_not_persisted(
                    out,
                    address,
                    response.with_context(|| format!("cannot give it {what}"))?,
                )?;
            }
        }
        print_line(out, format!("Gave it {what}."))?;
    }
    Ok(())
}

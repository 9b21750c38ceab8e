//! `drainBroker`: closes a broker name to producers, and waits until it has nothing left to deliver
//! (docs/design/membership.md#draining-a-name).
//!
//! Invariant: the command succeeds only after counting zero undelivered messages, with no message stored during the
//! preceding `--quietTime`. A failed query blocks the drain like an undelivered message.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use diagnostics::{GroupLag, GroupsByTopic, UndeliveredMessages};
use protocol::body::{BrokerData, TopicRouteData};
use protocol::header::route_request;
use protocol::{RemotingCommand, RequestCode, ResponseCode, perm, topic};
use tokio::time::{Instant, sleep};

use super::broker_kind::BrokerKind;
use super::other_brokers::{BrokerState, OtherBrokers};
use super::progress::{ProgressReporter, lag_line, pending_lines, truncate_lines};
use super::rocketmq::ConsumerState;
use super::timers::{TIMER_SCAN_LINE_PREFIX, TimerCounter};
use super::{
    BROKER, DRY_RUN, PERMISSION_KEY, broadcasting, go_consumers, join_commas, order_config_warning,
    print_line, require_master_address, rocketmq, set_permission, slave_addresses,
};
use crate::broker_options::find_broker;
use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::doctor::formatting::pluralize;
use crate::error_line;
use crate::options::Opt;
use crate::output::Output;
use crate::session::{MASTER_ID, Session};
use crate::topics::{is_ordered, is_static};

pub(crate) const COMMAND: Command = Command {
    name: "drainBroker",
    about: "Close a broker name to producers, and wait until it has delivered everything.",
    options: &[
        BROKER,
        DRY_RUN,
        Opt::flag("", "check", "fail unless it is already closed, and nothing is pending"),
        Opt::value("", "ignoreGroups", "ignore the lag of these groups, separated by commas"),
        Opt::flag(
            "",
            "abandonTopics",
            "continue although the producers of some topics have no other broker name",
        ),
        Opt::value("", "quietTime", "seconds without a new message before the end [default: 40]"),
        Opt::value("t", "timeout", "fail after this many seconds [default: none]"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// RocketMQ's producers refresh their routes every 30 s, and the broker accepts their sends until then.
const QUIET_SECONDS: u32 = 40;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between queries to the other brokers while messages are left.
const OTHER_BROKERS_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

struct BrokerDrain<'a> {
    session: &'a Session,
    name: String,
    /// The consumer groups of `--ignoreGroups`.
    ignored: BTreeSet<&'a str>,
    other_brokers: OtherBrokers,
    timers: TimerCounter,
    /// A closed RocketMQ broker refuses retries, and Go remoting consumers then drop the message. These groups had such
    /// consumers at an already closed broker, so the operator has accepted that loss.
    accepted_go_groups: BTreeSet<String>,
    /// The broker's original permission, if this command has closed it.
    revoked_permission: Option<i32>,
}

struct DrainCount {
    broker_kind: BrokerKind,
    undelivered: UndeliveredMessages,
    /// A line for each thing that the drain waits for.
    remaining: Vec<String>,
    /// Set only for RocketMQ, without the Go consumers of ignored groups.
    consumers: ConsumerState,
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let CommandContext { session, args, out } = ctx;
    let seconds = |seconds: u32| Duration::from_secs(seconds.into());
    let quiet = seconds(args.number("quietTime")?.unwrap_or(QUIET_SECONDS));
    let deadline = args.number("t")?.map(|timeout| Instant::now() + seconds(timeout));
    let broker = find_broker(session, args.required("b")).await?;
    let ignored = args.value("ignoreGroups").unwrap_or_default().split(',').map(str::trim).collect();
    let other_brokers = OtherBrokers::fetch(session, &broker).await?;
    let mut drain = BrokerDrain {
        session,
        name: broker.broker_name.clone(),
        ignored,
        other_brokers,
        timers: TimerCounter::default(),
        accepted_go_groups: BTreeSet::new(),
        revoked_permission: None,
    };
    let DrainCount { broker_kind, undelivered, remaining, consumers } = drain.count(&broker).await?;
    let name = &broker.broker_name;
    // Clear INHERIT too, or `addBroker --ifNew` would take the name for a new one and open it.
    let closed = undelivered.permission & !(perm::WRITE | perm::INHERIT);
    let is_open = perm::is_writable(undelivered.permission);
    if !is_open && !consumers.go_groups.is_empty() {
        print_line(out, format!("Note: {}", go_consumers::loss_warning(name, &consumers.go_groups)))?;
        drain.accepted_go_groups.clone_from(&consumers.go_groups);
    }
    if args.has("check") {
        let open = is_open.then(|| "it accepts sends".to_owned());
        // An unfinished scan of RocketMQ's timers is no reason to fail: the wait below completes it.
        let remaining =
            Vec::from_iter(remaining.into_iter().filter(|line| !line.starts_with(TIMER_SCAN_LINE_PREFIX)));
        let reasons = join_commas(open.into_iter().chain(truncate_lines(&remaining)));
        ensure!(reasons.is_empty(), "{name} is not drained ({reasons}): run mqadmin drainBroker -b {name}");
        drain.wait(out, quiet, deadline).await?;
        return print_line(out, format!("{name} is drained."));
    }
    print_line(out, format!("Plan for {name}:"))?;
    print_line(
        out,
        format!("  1. Close it to producers: {PERMISSION_KEY}={closed}. mqadmin addBroker opens it again."),
    )?;
    print_line(
        out,
        "  2. Wait until its groups have consumed everything, and no retry, delayed message or transaction is pending.",
    )?;
    print_line(out, format!("  3. Wait until it has stored no message for {} s.", quiet.as_secs()))?;
    let state = BrokerState::fetch(session, require_master_address(&broker)?).await?;
    let ordered = Vec::from_iter(
        state.topics.values().filter(|config| is_ordered(config)).map(|config| &config.topic_name),
    );
    if !ordered.is_empty() {
        print_line(
            out,
            format!(
                "Note: the keys of these topics move to other queues, which can break their order: {}",
                join_commas(ordered)
            ),
        )?;
    }
    if let Some(note) = order_config_warning(session, name).await {
        print_line(out, note)?;
    }
    rocketmq::shutdown_warnings(&broker, broker_kind).try_for_each(|note| print_line(out, note))?;
    drain.print_abandoned(out, &state, &undelivered)?;
    let is_confirmed = args.has("abandonTopics") || !is_open;
    let stranded_topics =
        if is_confirmed { Vec::new() } else { drain.topics_without_other_broker(&state).await? };
    let mut refusals = Vec::from_iter((!stranded_topics.is_empty()).then(|| {
        format!(
            "{name} stays open, because sends to these topics would fail: {}. Give each to another broker name with \
             mqadmin updateTopic -b NAME -t TOPIC, or all with mqadmin addBroker -b NAME -f {name}. To abandon them, add --abandonTopics",
            join_commas(stranded_topics)
        )
    }));
    refusals.extend(go_consumers::reason_not_to_close(name, &consumers.go_groups).filter(|_| is_open));
    for refusal in refusals {
        ensure!(args.has(DRY_RUN.key()), refusal);
        print_line(out, format!("Note: {refusal}"))?;
    }
    if args.has(DRY_RUN.key()) {
        print_line(out, if remaining.is_empty() { "Nothing waits now." } else { "Waiting now:" })?;
        remaining.iter().try_for_each(|line| print_line(out, format!("  {line}")))?;
        return print_line(out, "Nothing was changed.");
    }
    if is_open && broker_kind != BrokerKind::Trireme {
        drain.wait_for_offline_groups(out, &undelivered, &consumers, deadline).await?;
    }
    drain.set_permission_on_all(out, broker_kind, closed).await?;
    drain.revoked_permission = is_open.then_some(undelivered.permission);
    print_line(out, format!("{name} is closed to producers."))?;
    let undelivered = drain.wait(out, quiet, deadline).await?;
    let state =
        BrokerState::fetch(session, require_master_address(&find_broker(session, name).await?)?).await?;
    drain.print_abandoned(out, &state, &undelivered)?;
    if state.topics.values().any(is_ordered) {
        print_line(
            out,
            "Note: gRPC endpoints that sent no ordered or lite message during the drain still map such keys to this broker. Restart them after you stop it.",
        )?;
    }
    rocketmq::shutdown_warnings(&broker, broker_kind).try_for_each(|note| print_line(out, note))?;
    print_line(out, format!("Done: {name} has nothing left to deliver, and can be stopped."))
}

impl BrokerDrain<'_> {
    /// The topics whose sends would start to fail if this broker name were closed.
    async fn topics_without_other_broker<'h>(&self, state: &'h BrokerState) -> anyhow::Result<Vec<&'h str>> {
        let mut names = Vec::new();
        let topics = state.topics.iter().filter(|(name, _)| !topic::is_retry(name) && !topic::is_dlq(name));
        let mut lookups = BatchedLookups::new(self.session, topics, |(name, _)| self.session.route(name));
        while let Some(((name, config), route)) = lookups.next().await {
            let route = match route {
                Err(error) if error.has_code(ResponseCode::TopicNotExist) => continue,
                route => route?,
            };
            let has_master = |name: &&String| {
                route
                    .broker_datas
                    .iter()
                    .any(|one| one.broker_name == **name && one.broker_addrs.contains_key(&MASTER_ID))
            };
            let writable = route
                .queue_datas
                .iter()
                .filter(|queues| perm::is_writable(queues.perm) && queues.write_queue_nums > 0);
            let writable_brokers =
                Vec::from_iter(writable.map(|queues| &queues.broker_name).filter(has_master));
            if writable_brokers.contains(&&self.name) && (writable_brokers.len() == 1 || is_static(config)) {
                names.push(name.as_str());
            }
        }
        Ok(names)
    }

    async fn set_permission_on_all(
        &self,
        out: &mut dyn Output,
        broker_kind: BrokerKind,
        permission: i32,
    ) -> anyhow::Result<()> {
        let broker = find_broker(self.session, &self.name).await?;
        // RocketMQ replicates no setting, and a slave that replaces the master must not accept sends.
        for slave in slave_addresses(&broker).filter(|_| broker_kind != BrokerKind::Trireme) {
            set_permission(self.session, out, slave, permission).await?;
        }
        set_permission(self.session, out, require_master_address(&broker)?, permission).await
    }

    /// Before a RocketMQ broker is closed, waits until each offline group with lag has shown that it has no Go consumers:
    /// by connecting, or, behind a proxy, by committing an offset. The drain would have to wait for these groups anyway.
    async fn wait_for_offline_groups(
        &mut self,
        out: &mut dyn Output,
        initial: &UndeliveredMessages,
        initial_consumers: &ConsumerState,
        deadline: Option<Instant>,
    ) -> anyhow::Result<()> {
        let key = |lag: &GroupLag| format!("{}@{}", lag.topic, lag.group);
        let offline =
            initial.lags.iter().filter(|lag| !lag.is_online && !self.ignored.contains(lag.group.as_str()));
        let mut awaited = BTreeSet::from_iter(offline.map(key));
        let mut progress = ProgressReporter::new("Waiting before it is closed, for:", deadline);
        while !awaited.is_empty() {
            let counting = async { self.count(&find_broker(self.session, &self.name).await?).await };
            let remaining = match counting.await {
                Err(error) => vec![format!("cannot count: {}", error_line(&error))],
                Ok(DrainCount { broker_kind, mut undelivered, consumers, .. }) => {
                    if let Some(refusal) = go_consumers::reason_not_to_close(&self.name, &consumers.go_groups)
                    {
                        bail!(refusal);
                    }
                    awaited.retain(|key| consumers.offsets.get(key) == initial_consumers.offsets.get(key));
                    undelivered.lags.retain(|lag| !lag.is_online && awaited.contains(&key(lag)));
                    awaited = undelivered.lags.iter().map(key).collect();
                    undelivered
                        .lags
                        .iter()
                        .map(|lag| lag_line(lag, broker_kind, undelivered.permission))
                        .collect()
                }
            };
            if !awaited.is_empty() {
                progress
                    .report(out, remaining, || format!("{} is not drained, and stays open", self.name))?;
                sleep(COUNT_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Fails if Go consumers have connected to a closed RocketMQ broker, and reopens the broker if this command closed
    /// it.
    async fn abort_on_go_consumers(&self, out: &mut dyn Output, count: &DrainCount) -> anyhow::Result<()> {
        let groups = &count.consumers.go_groups - &self.accepted_go_groups;
        if groups.is_empty() {
            return Ok(());
        }
        let failure = format!(
            "{} is not drained, because {}",
            self.name,
            go_consumers::loss_warning(&self.name, &groups)
        );
        if let Some(permission) = self.revoked_permission {
            self.set_permission_on_all(out, count.broker_kind, permission).await.context(failure.clone())?;
            print_line(out, format!("{} is open to producers again.", self.name))?;
        }
        bail!(failure)
    }

    /// Counts until nothing is left. Returns the last count.
    async fn wait(
        &mut self,
        out: &mut dyn Output,
        quiet: Duration,
        deadline: Option<Instant>,
    ) -> anyhow::Result<UndeliveredMessages> {
        // The broker's `stored` counter, which grows with every message, and since when it has been constant while no
        // name server routed producers to the broker.
        let mut quiet_since: Option<(u64, Instant)> = None;
        let mut refresh_at = Instant::now();
        let mut progress = ProgressReporter::new("Waiting for:", deadline);
        loop {
            let (started_at, is_refresh_due) = (Instant::now(), Instant::now() >= refresh_at);
            if is_refresh_due {
                refresh_at = started_at + OTHER_BROKERS_REFRESH_INTERVAL;
            }
            let remaining = match self.poll(is_refresh_due).await {
                Err(error) => {
                    quiet_since = None;
                    vec![format!("cannot count: {}", error_line(&error))]
                }
                Ok((count, open_routes)) => {
                    let name = &self.name;
                    ensure!(
                        !perm::is_writable(count.undelivered.permission),
                        "{name} was opened to producers again: repeat the command"
                    );
                    self.abort_on_go_consumers(out, &count).await?;
                    let DrainCount { undelivered, mut remaining, .. } = count;
                    let since = quiet_since
                        .filter(|(stored, _)| *stored == undelivered.stored)
                        .map(|(_, since)| since);
                    quiet_since = open_routes
                        .is_empty()
                        .then(|| (undelivered.stored, since.unwrap_or_else(Instant::now)));
                    remaining.extend(open_routes);
                    if remaining.is_empty() && since.is_some_and(|since| started_at >= since + quiet) {
                        if is_refresh_due {
                            return Ok(undelivered);
                        }
                        // Count once more, with the other brokers' current groups.
                        refresh_at = started_at;
                        continue;
                    }
                    if remaining.is_empty() {
                        vec![format!("{} s without a new message", quiet.as_secs())]
                    } else {
                        remaining
                    }
                }
            };
            progress.report(out, remaining, || {
                format!("{} is not drained, and stays closed to producers", self.name)
            })?;
            sleep(COUNT_INTERVAL).await;
        }
    }

    /// Counts at the current leader. Also returns a line for each name server that may still route producers there.
    async fn poll(&mut self, refresh_other_brokers: bool) -> anyhow::Result<(DrainCount, Vec<String>)> {
        let broker = find_broker(self.session, &self.name).await?;
        if refresh_other_brokers {
            self.other_brokers = OtherBrokers::fetch(self.session, &broker).await?;
        }
        let mut open_routes = Vec::new();
        for address in self.session.name_servers()? {
            // Every broker has the topic that is named after its cluster.
            match self.session.fetch_body::<TopicRouteData>(address, route_request(&broker.cluster)).await {
                Ok(route) => {
                    let mut broker_queues =
                        route.queue_datas.iter().filter(|queues| queues.broker_name == self.name);
                    if broker_queues.any(|queues| perm::is_writable(queues.perm)) {
                        open_routes.push(format!("name server {address} still routes producers to it"));
                    }
                }
                Err(error) if error.has_code(ResponseCode::TopicNotExist) => {}
                Err(error) => open_routes
                    .push(format!("name server {address} may still route producers to it: {error}")),
            }
        }
        Ok((self.count(&broker).await?, open_routes))
    }

    async fn count(&mut self, broker: &BrokerData) -> anyhow::Result<DrainCount> {
        let address = require_master_address(broker)?;
        let elsewhere = self.other_brokers.groups_by_topic();
        let broker_kind = BrokerKind::detect(self.session, address).await?;
        let (undelivered, mut remaining, mut consumers) = match broker_kind {
            BrokerKind::Trireme => (
                fetch_undelivered(self.session, address, &elsewhere).await?,
                Vec::new(),
                ConsumerState::default(),
            ),
            _ => rocketmq::count(self.session, address, broker_kind, &elsewhere, &mut self.timers).await?,
        };
        consumers.go_groups.retain(|group| !self.ignored.contains(group.as_str()));
        remaining.extend(pending_lines(&undelivered, broker_kind, &self.ignored));
        for (group, consumers) in
            undelivered.broadcasting.iter().filter(|(group, _)| !self.ignored.contains(group.as_str()))
        {
            for consumer in consumers {
                let who = format!("broadcasting consumer {} of group {group}", consumer.id);
                match broadcasting::lag(self.session, broker, group, consumer).await {
                    Ok(0) => {}
                    Ok(lag) => remaining.push(format!("{} for {who}", pluralize(lag, "message"))),
                    Err(error) => {
                        remaining.push(format!("{who} (see --ignoreGroups): {}", error_line(&error)))
                    }
                }
            }
        }
        remaining.extend(self.other_brokers.failures.iter().cloned());
        Ok(DrainCount { broker_kind, undelivered, remaining, consumers })
    }

    /// Prints everything that no consumer will get, and that is lost with the broker name.
    fn print_abandoned(
        &self,
        out: &mut dyn Output,
        state: &BrokerState,
        undelivered: &UndeliveredMessages,
    ) -> anyhow::Result<()> {
        let messages = |count: u64| pluralize(count, "message");
        let dead = undelivered.dead_letters.iter().map(|(group, count)| {
            format!(
                "{} of group {group}, in topic {}",
                pluralize(*count, "dead letter"),
                topic::dlq_topic(group)
            )
        });
        let mut lines: Vec<String> = dead.collect();
        if undelivered.expired_transactions > 0 {
            let count = pluralize(undelivered.expired_transactions, "transaction");
            lines.push(format!(
                "{count} that no producer ended, in topic {}",
                topic::TRANSACTION_CHECK_MAX_TIME
            ));
        }
        lines.extend(
            undelivered.unread.iter().map(|(name, count)| {
                format!("{} of topic {name}, which no group consumes", messages(*count))
            }),
        );
        let ignored = undelivered.lags.iter().filter(|lag| self.ignored.contains(lag.group.as_str()));
        lines.extend(ignored.map(|lag| {
            format!("{} of topic {} for the ignored group {}", messages(lag.messages), lag.topic, lag.group)
        }));
        let elsewhere = self.other_brokers.topics();
        for (name, config) in
            state.topics.iter().filter(|(name, _)| !topic::is_retry(name) && !topic::is_dlq(name))
        {
            if is_static(config) {
                lines.push(format!("queues of the static topic {name}: sends to them fail"));
            } else if !elsewhere.contains(name.as_str()) {
                lines.push(format!("topic {name}, which no other broker name accepts: its producers fail until an open one has it"));
            }
        }
        if !lines.is_empty() {
            print_line(
                out,
                format!("Only on {}, and lost with it (mqadmin tail -e --json exports a topic):", self.name),
            )?;
        }
        lines.iter().try_for_each(|line| print_line(out, format!("  {line}")))
    }
}

async fn fetch_undelivered(
    session: &Session,
    address: &str,
    elsewhere: &GroupsByTopic,
) -> anyhow::Result<UndeliveredMessages> {
    let request =
        RemotingCommand::request(RequestCode::GetUndelivered).with_body(serde_json::to_vec(elsewhere)?);
    let response = session.call(address, request).await?;
    serde_json::from_slice(&response.body).with_context(|| format!("the response of {address} is malformed"))
}

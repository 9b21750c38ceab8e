//! The rules of `mqadmin doctor` about requests that brokers and name servers refused (docs/adr/0064). They run last, so
//! that they can omit refusals that another finding explains.
//!
//! Time thresholds derive from `patience_ms`: how long a problem may last before it is more than a note, 20 s by default.

use std::collections::{BTreeMap, BTreeSet};

use daemon::suggestion::nearest;
use diagnostics::{Refusal, RefusalKind, SECOND_GROUP};
use protocol::{RequestCode, topic};

use super::{RuleContext, grants};
use crate::doctor::finding::Severity::{Error, Warning};
use crate::doctor::finding::{Finding, FindingSubject, Severity};
use crate::doctor::formatting::{format_duration, format_list, pluralize};
use crate::doctor::snapshot::BrokerSnapshot;
use crate::groups::is_system_group;

/// The ids of the rules that report a setting which forbids requests.
const SETTING_RULES: [&str; 6] = [
    "group-disabled",
    "topic-permission",
    "broker-permission",
    "lite-unavailable",
    "lite-parent",
    "lite-quota",
];
/// The ids of the rules that report a broker which cannot serve.
const OUTAGE_RULES: [&str; 6] =
    ["no-quorum", "no-master", "disk-full", "replica-down", "read-fails", "inconsistent-subscriptions"];

#[derive(Clone, Copy)]
enum RefusingServer<'a> {
    Broker(&'a BrokerSnapshot),
    NameServer(&'a str),
}

/// The refusals that are reported as one finding, the latest first. Never empty.
struct RefusalSeries<'a>(Vec<(RefusingServer<'a>, &'a Refusal)>);

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let snapshot = ctx.snapshot;
    let broker_refusals = snapshot.process_diagnostics().flat_map(|(broker, _, diagnostics)| {
        diagnostics
            .refusals
            .iter()
            .chain(&diagnostics.other_refusals)
            .map(move |refusal| (RefusingServer::Broker(broker), refusal))
    });
    let name_server_refusals = snapshot.name_servers.iter().flat_map(|server| {
        let refusals = server.server_state.iter().flat_map(|server_state| &server_state.refusals);
        refusals.map(|refusal| (RefusingServer::NameServer(&server.address), refusal))
    });
    // A refusal stays current for over 30 s, the interval of the Java clients' least frequent requests.
    let is_current = |refusal: &Refusal| {
        matches!(refusal.kind, RefusalKind::Login | RefusalKind::OtherMachine)
            || refusal.ago_ms < ctx.patience_ms * 2
    };
    // The console's health probe fails in every outage, and has its own alert. Report only its login failures.
    let is_probe = |refusal: &Refusal| {
        refusal.topic == topic::PROBE
            && !matches!(refusal.kind, RefusalKind::Login | RefusalKind::OldPassword)
    };
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (server, refusal) in broker_refusals
        .chain(name_server_refusals)
        .filter(|(_, refusal)| is_current(refusal) && !is_probe(refusal))
    {
        all.entry((refusal.kind, grouping_key(server, refusal))).or_default().push((server, refusal));
    }
    for ((kind, _), mut refusals) in all {
        refusals.sort_by_key(|(_, refusal)| refusal.ago_ms);
        let series = RefusalSeries(refusals);
        match kind {
            RefusalKind::Login => report_logins(ctx, &series),
            RefusalKind::OldPassword => report_old_password(ctx, &series),
            RefusalKind::Invalid => report_invalid(ctx, &series),
            RefusalKind::UnknownTopic => report_unknown_topic(ctx, &series),
            RefusalKind::UnknownGroup => report_unknown_group(ctx, series),
            RefusalKind::Disallowed => report_disallowed(ctx, &series),
            RefusalKind::SendLimit => report_send_limit(ctx, &series),
            RefusalKind::Late => report_late_acks(ctx, &series),
            RefusalKind::Unsupported => report_unsupported(ctx, &series),
            RefusalKind::Connection => report_connections(ctx, &series),
            RefusalKind::OtherMachine => report_remote_hosts(ctx, &series),
            RefusalKind::Peer => report_peers(ctx, &series),
            RefusalKind::Registration => report_registration(ctx, &series),
            RefusalKind::Transient => report_unavailable(ctx, &series),
        }
    }
}

fn grouping_key<'a>(server: RefusingServer<'a>, refusal: &'a Refusal) -> [&'a str; 3] {
    match refusal.kind {
        RefusalKind::Login | RefusalKind::OldPassword => [&refusal.user, "", ""],
        RefusalKind::Peer => [server.name(), "", ""],
        RefusalKind::UnknownTopic => [&refusal.topic, "", ""],
        RefusalKind::UnknownGroup | RefusalKind::Registration => [&refusal.group, "", ""],
        RefusalKind::SendLimit => [&refusal.topic, &refusal.user, &refusal.code],
        RefusalKind::OtherMachine => [server.name(), "", ""],
        RefusalKind::Unsupported | RefusalKind::Connection => [server.name(), &refusal.request, ""],
        _ => [&refusal.topic, &refusal.group, &refusal.code],
    }
}

impl<'a> RefusingServer<'a> {
    fn name(self) -> &'a str {
        match self {
            Self::Broker(broker) => &broker.name,
            Self::NameServer(address) => address,
        }
    }

    fn broker(self) -> Option<&'a BrokerSnapshot> {
        if let Self::Broker(broker) = self { Some(broker) } else { None }
    }
}

impl<'a> RefusalSeries<'a> {
    fn latest(&self) -> &'a Refusal {
        self.0[0].1
    }

    fn brokers(&self) -> impl Iterator<Item = &'a BrokerSnapshot> {
        self.0.iter().filter_map(|(server, _)| server.broker())
    }

    /// Whether the refusals have lasted longer than a client needs to learn of a change.
    fn is_repeated(&self, ctx: &RuleContext<'_>) -> bool {
        self.0.iter().any(|(_, refusal)| refusal.lasted_ms >= ctx.patience_ms / 2)
    }

    /// Whether the refusals continue, and occurred in more distinct seconds than a few failovers or rebalances explain.
    fn is_persistent(&self, ctx: &RuleContext<'_>) -> bool {
        // `seconds` is how many of the last 60 had a refusal.
        let is_dense = |refusal: &Refusal| i64::from(refusal.seconds) * 1_000 > ctx.patience_ms / 2;
        self.0.iter().any(|(_, refusal)| is_dense(refusal) && refusal.ago_ms < ctx.patience_ms / 2)
    }

    fn is_after_outage(&self, ctx: &RuleContext<'_>) -> bool {
        self.brokers().any(|broker| {
            let reports = broker.processes.iter().filter_map(|process| process.diagnostics.as_ref());
            let failover_ms = reports.filter_map(|diagnostics| diagnostics.replication.failover_ago_ms).min();
            ctx.recently_restarted(broker) || failover_ms.is_some_and(|ms| ms < ctx.patience_ms * 2)
        })
    }

    /// Whether a finding of one of `rules`, of at least `severity`, explains the refusals.
    fn is_explained(&self, ctx: &RuleContext<'_>, rules: &[&str], severity: Severity) -> bool {
        let Refusal { topic, group, .. } = self.latest();
        let is_match = |named: &Option<String>, own: &str| named.as_ref().is_none_or(|named| named == own);
        ctx.findings.iter().any(|finding| {
            let is_here = self.brokers().any(|broker| is_match(&finding.broker, &broker.name));
            let is_about = is_match(&finding.group, group) && is_match(&finding.topic, topic);
            finding.severity >= severity && rules.contains(&finding.rule) && is_here && is_about
        })
    }

    /// The finding's subject: the requests' topic and consumer group, and the server if only one refused.
    fn subject(&self) -> FindingSubject<'a> {
        let (server, last) = self.0[0];
        let named = |name: &'a str| Some(name).filter(|name| !name.is_empty());
        let subject = FindingSubject {
            topic: named(&last.topic),
            group: named(&last.group),
            ..FindingSubject::default()
        };
        match server {
            _ if self.0.iter().any(|(other, _)| other.name() != server.name()) => subject,
            RefusingServer::Broker(broker) => subject.on_broker(&broker.name),
            RefusingServer::NameServer(address) => {
                FindingSubject { server: Some(format!("name server {address}")), ..subject }
            }
        }
    }

    /// For example `35 requests refused, from 10.0.0.7, the last 1 s ago`.
    fn summary(&self, noun: &str, verb: &str) -> String {
        let count: u64 = self.0.iter().map(|(_, refusal)| refusal.count).sum();
        let hosts = self.0.iter().flat_map(|(_, refusal)| refusal.other_hosts.iter().chain([&refusal.host]));
        let (hosts, ago) = (format_list(BTreeSet::from_iter(hosts)), format_duration(self.latest().ago_ms));
        format!("{} {verb}, from {hosts}, the last {ago} ago", pluralize(count, noun))
    }

    fn response(&self) -> String {
        let Refusal { request, code, user, reason, .. } = self.latest();
        let user = if user.is_empty() { String::new() } else { format!(" of user {user}") };
        format!("{request}{user} got {code}: {}", reason.trim()).trim_end_matches([':', ' ']).to_owned()
    }

    fn report<'e>(
        &self,
        ctx: &'e mut RuleContext<'_>,
        severity: Severity,
        rule: &'static str,
    ) -> &'e mut Finding {
        ctx.add(severity, rule, self.subject(), self.summary("request", "refused")).evidence(self.response())
    }
}

fn report_logins(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let Refusal { user, reason, ago_ms, .. } = series.latest();
    let who = if user.is_empty() { "clients without a user".to_owned() } else { format!("user {user}") };
    let severity = Warning.or_note_unless(*ago_ms < ctx.patience_ms * 6);
    let summary = series.summary("request", "refused");
    let finding = ctx.add(severity, "refused-logins", FindingSubject::server(who), summary).evidence(reason);
    let broker_refusals = series.0.iter().filter_map(|(server, refusal)| Some((server.broker()?, *refusal)));
    let grants = grants::missing(broker_refusals);
    if user.is_empty() {
        finding.advice("give these clients credentials.");
    } else if !grants.is_empty() {
        grants::advise(finding, user, &grants);
    } else if series.brokers().any(|broker| broker.setting("aclEnable") == Some(true)) {
        finding.advice("correct the clients' credentials, or their account in plainAclFile. Block hosts that you do not know.");
    } else if let Some(broker) = series.brokers().next() {
        finding
            .advice("correct the clients' credentials or the user's permissions. Block hosts that you do not know.")
            .mqadmin("getUser", &[("-b", &broker.address()), ("-u", user)])
            .mqadmin("getAcl", &[("-b", &broker.address()), ("-s", &format!("User:{user}"))]);
    }
}

/// Reports clients that sign with a replaced password. Only a note at first: even during a correct rotation, clients such
/// as the console use the old password until they restart.
fn report_old_password(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let severity =
        Warning.or_note_unless(series.0.iter().any(|(_, refusal)| refusal.lasted_ms >= ctx.patience_ms * 6));
    let subject = FindingSubject::server(format!("user {}", series.latest().user));
    ctx.add(severity, "old-password", subject, series.summary("request", "with the replaced password"))
        .advice("the brokers refuse these requests. Give the clients on these hosts the new password, if they still use the old one.");
}

fn report_invalid(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let severity = if series.is_repeated(ctx) { Error } else { Warning };
    let finding = series.report(ctx, severity, "refused-requests");
    let Refusal { request, code, .. } = series.latest();
    let is_send = request.starts_with("SEND_");
    let has_no_filters = |broker: &BrokerSnapshot| broker.setting("enablePropertyFilter") == Some(false);
    if !is_send && code == "SYSTEM_ERROR" && series.brokers().any(has_no_filters) {
        finding.evidence("SQL92 filters need enablePropertyFilter=true");
    }
    finding.advice(if is_send {
        "these messages are not stored. Correct the producer, or raise the limit that it exceeds, such as maxMessageSize or timerMaxDelaySec."
    } else {
        "a retry cannot succeed. Correct the client, or the setting that forbids the request."
    });
}

/// Reports requests that a setting or a topic's permission forbids.
fn report_disallowed(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    if !series.is_explained(ctx, &SETTING_RULES, Warning) {
        let severity = Warning.or_note_unless(series.is_repeated(ctx));
        series.report(ctx, severity, "refused-requests").advice(
            "correct the client, or the setting that forbids the request. After a change, clients need 30 s to get the new route.",
        );
    }
}

fn report_unavailable(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    // After a restart, a broker refuses a consumer's pulls until that consumer's next heartbeat, for up to 30 s.
    if series.is_persistent(ctx)
        && !series.is_after_outage(ctx)
        && !series.is_explained(ctx, &OUTAGE_RULES, Error)
    {
        let finding = series.report(ctx, Warning, "refused-requests");
        finding.advice(
            "this has lasted longer than a failover or a rebalance. Check the broker's load and its log.",
        );
        if let Some(broker) = series.brokers().next() {
            finding.mqadmin("brokerStatus", &[("-b", &broker.address())]);
        }
    }
}

fn report_unknown_topic(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let (snapshot, name) = (ctx.snapshot, series.latest().topic.as_str());
    let topics =
        || snapshot.broker_metadata().flat_map(|(_, metadata)| metadata.topics.keys().map(String::as_str));
    let is_reported = ctx
        .findings
        .iter()
        .any(|finding| finding.rule == "unknown-topic" && finding.topic.as_deref() == Some(name));
    // A restarting or unreachable broker may have the topic.
    let is_unsure = snapshot.broker_metadata().count() < snapshot.brokers.len()
        || snapshot.lost.values().any(|lost| lost.ago_ms < ctx.patience_ms);
    let Some(first) = snapshot.brokers.first().filter(|_| !is_unsure && !is_reported) else { return };
    if name.is_empty() || topic::is_optional(name) || topics().any(|existing| existing == name) {
        return;
    }
    // Admin tools query the trace topic once per message that they show, which looks like a client's repeated query.
    let is_trace = name == topic::TRACE;
    if is_trace && !series.is_persistent(ctx) {
        return;
    }
    let severity = Warning.or_note_unless(series.brokers().next().is_some() || series.is_repeated(ctx));
    let finding = ctx
        .add(
            severity,
            "unknown-topic",
            FindingSubject::topic(name),
            "clients request it, but it does not exist",
        )
        .evidence(series.summary("request", "refused"));
    if is_trace {
        finding.advice("their message traces are lost. Set traceTopicEnable=true on a broker and restart it, or turn tracing off in the clients.");
        return;
    }
    if let Some(similar) = nearest(name, topics().filter(|existing| !topic::is_optional(existing))) {
        finding.evidence(format!("a topic with a similar name exists: {similar}"));
    }
    if !snapshot.lost.is_empty() {
        finding
            .evidence(format!("it may be on a broker that is down: {}", format_list(snapshot.lost.keys())));
    }
    finding
        .advice("correct the name or the namespace in the clients, or create the topic:")
        .mqadmin("updateTopic", &[("-c", &first.cluster), ("-t", &name)]);
}

fn report_unknown_group<'a>(ctx: &mut RuleContext<'a>, mut series: RefusalSeries<'a>) {
    let name = series.latest().group.as_str();
    let refuses_it = |broker: &BrokerSnapshot| {
        let groups = broker.metadata.as_ref().map(|metadata| &metadata.groups.subscription_group_table);
        groups.is_some_and(|groups| !groups.contains_key(name))
            && broker.setting("autoCreateSubscriptionGroup") == Some(false)
    };
    series.0.retain(|(server, _)| server.broker().is_some_and(refuses_it));
    let Some(broker) = series.brokers().next().filter(|_| !name.is_empty() && !is_system_group(name)) else {
        return;
    };
    if !series.is_explained(ctx, &["group-missing"], Warning) {
        let severity = if series.is_repeated(ctx) { Error } else { Warning };
        let summary = "its consumers get no messages: the group does not exist";
        ctx.add(severity, "unknown-group", FindingSubject::group(name), summary)
            .evidence(series.summary("request", "refused"))
            .advice("autoCreateSubscriptionGroup is false. Correct the name in the consumers, or create the group:")
            .mqadmin("updateSubGroup", &[("-c", &broker.cluster), ("-g", &name)]);
    }
}

fn report_send_limit(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let severity = Warning.or_note_unless(series.is_repeated(ctx));
    ctx.add(severity, "send-limit", series.subject(), series.summary("send", "over a limit"))
        .evidence(series.response())
        .advice("slow these producers down, or raise the limit with mqadmin updateSendLimit.");
}

fn report_late_acks(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    // Clients retry acknowledgements whose responses were lost.
    let severity = Warning.or_note_unless(series.is_repeated(ctx) && !series.is_after_outage(ctx));
    let (noun, advice) = if series.latest().request == RequestCode::EndTransaction.name() {
        (
            "transaction outcome",
            "a transaction check had already decided the opposite. The producer's checker must return UNKNOWN while its transaction runs.",
        )
    } else {
        (
            "acknowledgement",
            "the invisible time had expired, so the messages are redelivered. Increase it, or receive fewer messages at a time.",
        )
    };
    ctx.add(severity, "late-acknowledgements", series.subject(), series.summary(noun, "came too late"))
        .advice(advice);
}

fn report_unsupported(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let name_server_codes = [RequestCode::GetRouteInfoByTopic, RequestCode::RegisterBroker];
    if name_server_codes.iter().any(|code| code.name() == series.latest().request) {
        series
            .report(ctx, Warning, "refused-requests")
            .advice("these hosts use this broker as a name server. Correct their namesrvAddr; name servers listen on port 9876.");
    } else if series.is_repeated(ctx) {
        // Only a note: RocketMQ's dashboards and brokers send such requests to detect features.
        series
            .report(ctx, Severity::Note, "refused-requests")
            .advice("check the client's address. docs/compatibility.md lists the features that are missing.");
    }
}

fn report_connections(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let severity = Warning.or_note_unless(series.is_repeated(ctx));
    ctx.add(severity, "refused-connections", series.subject(), series.summary("connection", "refused"))
        .evidence(&series.latest().reason)
        .advice("check the port, the protocol and the TLS settings of these clients. Block hosts that you do not know.");
}

fn report_remote_hosts(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let severity = Warning.or_note_unless(series.latest().ago_ms < ctx.patience_ms * 6);
    ctx.add(severity, "refused-machines", series.subject(), series.summary("request", "refused"))
        .evidence(&series.latest().reason)
        .advice(
            "if these hosts are yours, enable authentication or set openToAll=true for the server, and restart it.",
        );
}

fn report_peers(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let severity = Warning.or_note_unless(series.is_repeated(ctx));
    ctx.add(severity, "unproven-peer", series.subject(), series.summary("replication connection", "refused"))
        .evidence(&series.latest().reason)
        .advice("give every slave and replica the same innerClientAuthenticationCredentials. Stop a process that you do not know.");
}

fn report_registration(ctx: &mut RuleContext<'_>, series: &RefusalSeries<'_>) {
    let Refusal { group: broker, reason, code, ago_ms, .. } = series.latest();
    let subject = if broker.is_empty() { series.subject() } else { FindingSubject::broker(broker) };
    if code == SECOND_GROUP {
        // Two Raft groups claim the broker name. If it has no leader, the `no-quorum` finding says which one to keep.
        if ctx
            .findings
            .iter()
            .any(|finding| finding.rule == "no-quorum" && finding.broker.as_ref() == Some(broker))
        {
            return;
        }
        // The second Raft group's leader retries every two seconds, so an older refusal means that it has stopped.
        let is_refused = *ago_ms < ctx.patience_ms / 4;
        let summary = if is_refused {
            "a second Raft group claims this name, and the name servers refuse it".to_owned()
        } else {
            format!(
                "a second Raft group claimed this name, and was last refused {} ago",
                format_duration(*ago_ms)
            )
        };
        ctx.add(Error.or_note_unless(is_refused), "registration-conflict", subject, summary)
            .evidence(reason)
            .advice(
                "keep its stores. While it is refused, mqadmin raftStatus on its leader says what to do.",
            );
        return;
    }
    let severity = Error.or_note_unless(series.is_repeated(ctx));
    ctx.add(severity, "registration-conflict", subject, series.summary("registration", "conflicted"))
        .evidence(reason)
        .advice(
            "a broker's messages are in no route. Give each master its own brokerName, and each slave brokerRole=SLAVE and its own \
             brokerId. A master that was switched back to an earlier store needs mqadmin forgetBroker instead.",
        );
}

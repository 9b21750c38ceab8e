//! Rules about what brokers and name servers have refused (docs/adr/0064). They run last: a cause that is known explains its refusals.

use std::collections::{BTreeMap, BTreeSet};

use daemon::suggestion::nearest;
use diagnostics::{Refusal, RefusalKind, SECOND_GROUP};
use protocol::{RequestCode, topic};

use super::{Exam, grants};
use crate::doctor::finding::Severity::{Error, Warning};
use crate::doctor::finding::{Finding, Severity, Subject};
use crate::doctor::snapshot::Broker;
use crate::doctor::words::{list, several, span};
use crate::groups::is_system_group;

/// The rules whose findings explain that a setting disallows a request.
const SETTINGS: [&str; 6] = [
    "group-disabled",
    "topic-permission",
    "broker-permission",
    "lite-unavailable",
    "lite-parent",
    "lite-quota",
];
/// The rules whose errors explain that a broker cannot serve.
const OUTAGES: [&str; 6] =
    ["no-quorum", "no-master", "disk-full", "replica-down", "read-fails", "inconsistent-subscriptions"];

/// A server that has refused.
#[derive(Clone, Copy)]
enum Server<'a> {
    Broker(&'a Broker),
    NameServer(&'a str),
}

/// Refusals that make one finding, the latest first. It is never empty.
struct Series<'a>(Vec<(Server<'a>, &'a Refusal)>);

pub(super) fn check(exam: &mut Exam<'_>) {
    let snapshot = exam.snapshot;
    let of_brokers = snapshot.diagnosed().flat_map(|(broker, _, known)| {
        known.refusals.iter().chain(&known.other_refusals).map(move |one| (Server::Broker(broker), one))
    });
    let of_name_servers = snapshot.name_servers.iter().flat_map(|server| {
        let refusals = server.routes.iter().flat_map(|routes| &routes.refusals);
        refusals.map(|one| (Server::NameServer(&server.address), one))
    });
    // Java's clients repeat their rarest requests every 30 s.
    let is_current = |one: &Refusal| {
        matches!(one.kind, RefusalKind::Login | RefusalKind::OtherMachine)
            || one.ago_ms < exam.patience_ms * 2
    };
    // The consoles' probe meets every outage, and its own alert reports that. What is wrong with its user is still a finding.
    let is_of_probe = |one: &Refusal| {
        one.topic == topic::PROBE && !matches!(one.kind, RefusalKind::Login | RefusalKind::OldPassword)
    };
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (server, one) in
        of_brokers.chain(of_name_servers).filter(|(_, one)| is_current(one) && !is_of_probe(one))
    {
        all.entry((one.kind, key(server, one))).or_default().push((server, one));
    }
    for ((kind, _), mut refusals) in all {
        refusals.sort_by_key(|(_, one)| one.ago_ms);
        let series = Series(refusals);
        match kind {
            RefusalKind::Login => logins(exam, &series),
            RefusalKind::OldPassword => old_password(exam, &series),
            RefusalKind::Invalid => invalid(exam, &series),
            RefusalKind::UnknownTopic => unknown_topic(exam, &series),
            RefusalKind::UnknownGroup => unknown_group(exam, series),
            RefusalKind::Disallowed => disallowed(exam, &series),
            RefusalKind::SendLimit => limited(exam, &series),
            RefusalKind::Late => late(exam, &series),
            RefusalKind::Unsupported => unsupported(exam, &series),
            RefusalKind::Connection => connections(exam, &series),
            RefusalKind::OtherMachine => other_machines(exam, &series),
            RefusalKind::Peer => peers(exam, &series),
            RefusalKind::Registration => registration(exam, &series),
            RefusalKind::Transient => unavailable(exam, &series),
        }
    }
}

/// What refusals of one kind must share to make one finding.
fn key<'a>(server: Server<'a>, one: &'a Refusal) -> [&'a str; 3] {
    match one.kind {
        RefusalKind::Login | RefusalKind::OldPassword => [&one.user, "", ""],
        RefusalKind::Peer => [server.name(), "", ""],
        RefusalKind::UnknownTopic => [&one.topic, "", ""],
        RefusalKind::UnknownGroup | RefusalKind::Registration => [&one.group, "", ""],
        RefusalKind::SendLimit => [&one.topic, &one.user, &one.code],
        RefusalKind::OtherMachine => [server.name(), "", ""],
        RefusalKind::Unsupported | RefusalKind::Connection => [server.name(), &one.request, ""],
        _ => [&one.topic, &one.group, &one.code],
    }
}

impl<'a> Server<'a> {
    fn name(self) -> &'a str {
        match self {
            Self::Broker(broker) => &broker.name,
            Self::NameServer(address) => address,
        }
    }

    fn broker(self) -> Option<&'a Broker> {
        if let Self::Broker(broker) = self { Some(broker) } else { None }
    }
}

impl<'a> Series<'a> {
    fn last(&self) -> &'a Refusal {
        self.0[0].1
    }

    fn brokers(&self) -> impl Iterator<Item = &'a Broker> {
        self.0.iter().filter_map(|(server, _)| server.broker())
    }

    /// Whether the refusals have gone on for longer than a client needs to learn of a change.
    fn is_repeated(&self, exam: &Exam<'_>) -> bool {
        self.0.iter().any(|(_, one)| one.lasted_ms >= exam.patience_ms / 2)
    }

    /// Whether they still go on, and have filled more seconds than some failovers or rebalances in a row.
    fn is_persistent(&self, exam: &Exam<'_>) -> bool {
        let is_dense = |one: &Refusal| i64::from(one.seconds) * 1_000 > exam.patience_ms / 2;
        self.0.iter().any(|(_, one)| is_dense(one) && one.ago_ms < exam.patience_ms / 2)
    }

    /// Whether one of their brokers has just restarted or changed its leader.
    fn is_after_outage(&self, exam: &Exam<'_>) -> bool {
        self.brokers().any(|broker| {
            let reports = broker.processes.iter().filter_map(|process| process.diagnostics.as_ref());
            let failover_ms = reports.filter_map(|known| known.replication.failover_ago_ms).min();
            exam.is_settling(broker) || failover_ms.is_some_and(|ms| ms < exam.patience_ms * 2)
        })
    }

    /// Whether one of these rules has found their cause.
    fn is_explained(&self, exam: &Exam<'_>, rules: &[&str], severity: Severity) -> bool {
        let Refusal { topic, group, .. } = self.last();
        let fits = |named: &Option<String>, own: &str| named.as_ref().is_none_or(|named| named == own);
        exam.findings.iter().any(|finding| {
            let is_here = self.brokers().any(|broker| fits(&finding.broker, &broker.name));
            let is_about = fits(&finding.group, group) && fits(&finding.topic, topic);
            finding.severity >= severity && rules.contains(&finding.rule) && is_here && is_about
        })
    }

    /// The topic and group that the requests name, and the server if there is only one.
    fn subject(&self) -> Subject<'a> {
        let (server, last) = self.0[0];
        let named = |name: &'a str| Some(name).filter(|name| !name.is_empty());
        let subject = Subject { topic: named(&last.topic), group: named(&last.group), ..Subject::default() };
        match server {
            _ if self.0.iter().any(|(other, _)| other.name() != server.name()) => subject,
            Server::Broker(broker) => subject.at(&broker.name),
            Server::NameServer(address) => {
                Subject { server: Some(format!("name server {address}")), ..subject }
            }
        }
    }

    /// `35 requests refused, from 10.0.0.7, the last 1 s ago`.
    fn facts(&self, noun: &str, verb: &str) -> String {
        let count: u64 = self.0.iter().map(|(_, one)| one.count).sum();
        let hosts = self.0.iter().flat_map(|(_, one)| one.other_hosts.iter().chain([&one.host]));
        let (hosts, ago) = (list(BTreeSet::from_iter(hosts)), span(self.last().ago_ms));
        format!("{} {verb}, from {hosts}, the last {ago} ago", several(count, noun))
    }

    /// What the last client was told.
    fn response(&self) -> String {
        let Refusal { request, code, user, reason, .. } = self.last();
        let user = if user.is_empty() { String::new() } else { format!(" of user {user}") };
        format!("{request}{user} got {code}: {}", reason.trim()).trim_end_matches([':', ' ']).to_owned()
    }

    fn report<'e>(&self, exam: &'e mut Exam<'_>, severity: Severity, rule: &'static str) -> &'e mut Finding {
        exam.add(severity, rule, self.subject(), self.facts("request", "refused")).evidence(self.response())
    }
}

fn logins(exam: &mut Exam<'_>, series: &Series<'_>) {
    let Refusal { user, reason, ago_ms, .. } = series.last();
    let who = if user.is_empty() { "clients without a user".to_owned() } else { format!("user {user}") };
    let severity = Warning.once(*ago_ms < exam.patience_ms * 6);
    let summary = series.facts("request", "refused");
    let finding = exam.add(severity, "refused-logins", Subject::server(who), summary).evidence(reason);
    let of_brokers = series.0.iter().filter_map(|(server, one)| Some((server.broker()?, *one)));
    let grants = grants::missing(of_brokers);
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

/// During a correct change of a password, clients such as the console use the old one until their restart.
fn old_password(exam: &mut Exam<'_>, series: &Series<'_>) {
    let severity = Warning.once(series.0.iter().any(|(_, one)| one.lasted_ms >= exam.patience_ms * 6));
    let subject = Subject::server(format!("user {}", series.last().user));
    exam.add(severity, "old-password", subject, series.facts("request", "with the replaced password"))
        .advice("the brokers refuse them. Give the clients on these hosts the new password, unless they have it by now.");
}

fn invalid(exam: &mut Exam<'_>, series: &Series<'_>) {
    let severity = if series.is_repeated(exam) { Error } else { Warning };
    let finding = series.report(exam, severity, "refused-requests");
    let Refusal { request, code, .. } = series.last();
    let is_send = request.starts_with("SEND_");
    let has_no_filters = |broker: &Broker| broker.setting("enablePropertyFilter") == Some(false);
    if !is_send && code == "SYSTEM_ERROR" && series.brokers().any(has_no_filters) {
        finding.evidence("SQL92 filters need enablePropertyFilter=true");
    }
    finding.advice(if is_send {
        "these messages are not stored. Correct the producer, or raise the limit that it exceeds, such as maxMessageSize or timerMaxDelaySec."
    } else {
        "a retry cannot succeed. Correct the client, or the setting that stands against it."
    });
}

fn disallowed(exam: &mut Exam<'_>, series: &Series<'_>) {
    if !series.is_explained(exam, &SETTINGS, Warning) {
        let severity = Warning.once(series.is_repeated(exam));
        series.report(exam, severity, "refused-requests").advice(
            "correct the client, or the setting that stands against it. After a change, clients need 30 s to get the new route.",
        );
    }
}

fn unavailable(exam: &mut Exam<'_>, series: &Series<'_>) {
    // A broker that has started refuses a consumer's pulls until its next heartbeat, for up to 30 s.
    if series.is_persistent(exam)
        && !series.is_after_outage(exam)
        && !series.is_explained(exam, &OUTAGES, Error)
    {
        let finding = series.report(exam, Warning, "refused-requests");
        finding.advice(
            "this has lasted for longer than a failover or a rebalance. See the broker's load and its log.",
        );
        if let Some(broker) = series.brokers().next() {
            finding.mqadmin("brokerStatus", &[("-b", &broker.address())]);
        }
    }
}

fn unknown_topic(exam: &mut Exam<'_>, series: &Series<'_>) {
    let (snapshot, name) = (exam.snapshot, series.last().topic.as_str());
    let topics = || snapshot.served().flat_map(|(_, tables)| tables.topics.keys().map(String::as_str));
    let is_reported =
        exam.findings.iter().any(|one| one.rule == "unknown-topic" && one.topic.as_deref() == Some(name));
    // A broker that is restarting, or cannot be asked, may have it.
    let is_unsure = snapshot.served().count() < snapshot.brokers.len()
        || snapshot.lost.values().any(|lost| lost.ago_ms < exam.patience_ms);
    let Some(first) = snapshot.brokers.first().filter(|_| !is_unsure && !is_reported) else { return };
    if name.is_empty() || topic::is_optional(name) || topics().any(|known| known == name) {
        return;
    }
    // Tools ask name servers too, but only once, and for the trace topic with each message that they show.
    let is_trace = name == topic::TRACE;
    if is_trace && !series.is_persistent(exam) {
        return;
    }
    let severity = Warning.once(series.brokers().next().is_some() || series.is_repeated(exam));
    let finding = exam
        .add(severity, "unknown-topic", Subject::topic(name), "clients ask for it, but it does not exist")
        .evidence(series.facts("request", "refused"));
    if is_trace {
        finding.advice("their message traces are lost. Set traceTopicEnable=true on a broker and restart it, or turn tracing off in the clients.");
        return;
    }
    if let Some(similar) = nearest(name, topics().filter(|known| !topic::is_optional(known))) {
        finding.evidence(format!("a topic with a similar name exists: {similar}"));
    }
    if !snapshot.lost.is_empty() {
        finding.evidence(format!("it may be on a broker that is down: {}", list(snapshot.lost.keys())));
    }
    finding
        .advice("correct the name or the namespace in the clients, or create the topic:")
        .mqadmin("updateTopic", &[("-c", &first.cluster), ("-t", &name)]);
}

fn unknown_group<'a>(exam: &mut Exam<'a>, mut series: Series<'a>) {
    let name = series.last().group.as_str();
    let refuses_it = |broker: &Broker| {
        let groups = broker.tables.as_ref().map(|tables| &tables.groups.subscription_group_table);
        groups.is_some_and(|groups| !groups.contains_key(name))
            && broker.setting("autoCreateSubscriptionGroup") == Some(false)
    };
    series.0.retain(|(server, _)| server.broker().is_some_and(refuses_it));
    let Some(broker) = series.brokers().next().filter(|_| !name.is_empty() && !is_system_group(name)) else {
        return;
    };
    if !series.is_explained(exam, &["group-missing"], Warning) {
        let severity = if series.is_repeated(exam) { Error } else { Warning };
        let summary = "its consumers get no messages: the group does not exist";
        exam.add(severity, "unknown-group", Subject::group(name), summary)
            .evidence(series.facts("request", "refused"))
            .advice("autoCreateSubscriptionGroup is false. Correct the name in the consumers, or create the group:")
            .mqadmin("updateSubGroup", &[("-c", &broker.cluster), ("-g", &name)]);
    }
}

fn limited(exam: &mut Exam<'_>, series: &Series<'_>) {
    let severity = Warning.once(series.is_repeated(exam));
    exam.add(severity, "send-limit", series.subject(), series.facts("send", "over a limit"))
        .evidence(series.response())
        .advice("slow these producers down, or raise the limit with mqadmin updateSendLimit.");
}

fn late(exam: &mut Exam<'_>, series: &Series<'_>) {
    // Clients repeat the acknowledgements whose responses they have lost.
    let severity = Warning.once(series.is_repeated(exam) && !series.is_after_outage(exam));
    let (noun, advice) = if series.last().request == RequestCode::EndTransaction.name() {
        (
            "transaction outcome",
            "a check had ended them the other way. The producer's checker must return UNKNOWN while its transaction runs.",
        )
    } else {
        (
            "acknowledgement",
            "the invisible time was over, so their messages are delivered again. Lengthen it, or receive fewer messages at a time.",
        )
    };
    exam.add(severity, "late-acknowledgements", series.subject(), series.facts(noun, "came too late"))
        .advice(advice);
}

fn unsupported(exam: &mut Exam<'_>, series: &Series<'_>) {
    let of_name_servers = [RequestCode::GetRouteInfoByTopic, RequestCode::RegisterBroker];
    if of_name_servers.iter().any(|code| code.name() == series.last().request) {
        series
            .report(exam, Warning, "refused-requests")
            .advice("these hosts take this broker for a name server. Correct their namesrvAddr; name servers listen on port 9876.");
    } else if series.is_repeated(exam) {
        // RocketMQ's dashboards and brokers probe for features.
        series
            .report(exam, Severity::Note, "refused-requests")
            .advice("check the client's address. docs/compatibility.md lists the features that are missing.");
    }
}

fn connections(exam: &mut Exam<'_>, series: &Series<'_>) {
    let severity = Warning.once(series.is_repeated(exam));
    exam.add(severity, "refused-connections", series.subject(), series.facts("connection", "refused"))
        .evidence(&series.last().reason)
        .advice("check the port, the protocol and the TLS settings of these clients. Block hosts that you do not know.");
}

fn other_machines(exam: &mut Exam<'_>, series: &Series<'_>) {
    let severity = Warning.once(series.last().ago_ms < exam.patience_ms * 6);
    exam.add(severity, "refused-machines", series.subject(), series.facts("request", "refused"))
        .evidence(&series.last().reason)
        .advice(
            "if these hosts are yours, turn on users or set openToAll=true for the server, and restart it.",
        );
}

fn peers(exam: &mut Exam<'_>, series: &Series<'_>) {
    let severity = Warning.once(series.is_repeated(exam));
    exam.add(severity, "unproven-peer", series.subject(), series.facts("replication connection", "refused"))
        .evidence(&series.last().reason)
        .advice("give every slave and replica the same innerClientAuthenticationCredentials. Stop a process that you do not know.");
}

fn registration(exam: &mut Exam<'_>, series: &Series<'_>) {
    let Refusal { group: broker, reason, code, ago_ms, .. } = series.last();
    let subject = if broker.is_empty() { series.subject() } else { Subject::broker(broker) };
    if code == SECOND_GROUP {
        // Without a leader the diagnosis says which group to keep.
        if exam.findings.iter().any(|one| one.rule == "no-quorum" && one.broker.as_ref() == Some(broker)) {
            return;
        }
        // Its leader tries again every two seconds.
        let is_refused = *ago_ms < exam.patience_ms / 4;
        let summary = if is_refused {
            "a second Raft group claims this name, and the name servers refuse it".to_owned()
        } else {
            format!("a second Raft group claimed this name, and was last refused {} ago", span(*ago_ms))
        };
        exam.add(Error.once(is_refused), "registration-conflict", subject, summary).evidence(reason).advice(
            "keep its stores. While it is refused, mqadmin raftStatus on its leader says what to do.",
        );
        return;
    }
    let severity = Error.once(series.is_repeated(exam));
    exam.add(severity, "registration-conflict", subject, series.facts("registration", "conflicted"))
        .evidence(reason)
        .advice(
            "routes lack a broker's messages. Give each master its own brokerName, and each slave brokerRole=SLAVE and its own \
             brokerId. A master that has returned to an earlier store needs mqadmin forgetBroker instead.",
        );
}

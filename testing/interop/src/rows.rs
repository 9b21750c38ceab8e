//! The matrix: which servers are tested with which clients, and what each row checks.
//!
//! Pure: it only names things. Rows that need a mode beyond the classic single master are asked for with `--with`.

use crate::scenarios::{
    ALONE, BESIDE_SUITE, GO_IN_A_GROUP, GO_KINDS_IN_A_PAIR, GO_SCENARIOS, KINDS_IN_A_PAIR, QUICK,
    SIDE_BY_SIDE, TOGETHER, TOGETHER_ALONE,
};
use crate::server::Flavour;
use crate::{check_migration, cluster, grpc, import, proxy, safe_failures, streams, suite, tools, twin};

/// How a broker is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
}

impl End {
    /// The word for it in requests and names.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Kill => "kill",
        }
    }
}

/// What rows call the Go client, where others name a version of the Java client.
pub(crate) const GO: &str = "go";

/// The sample files with which a row starts brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Samples {
    /// `conf/` of this repository.
    Ours,
    /// RocketMQ's distribution, where 4.9.7 and 5.3.3 have the same.
    RocketMq,
}

impl Samples {
    /// The directory, from the workspace root.
    pub(crate) fn directory(self) -> &'static str {
        match self {
            Self::Ours => "conf",
            Self::RocketMq => "testing/interop/samples",
        }
    }
}

/// The brokers of a row about tools.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One master.
    Single,
    /// A master and its slave.
    Pair,
    /// Three replicas of ours, and one master of RocketMQ's: a group looks like one broker.
    Group,
}

/// What a row does.
#[derive(Debug, Clone)]
pub(crate) enum Plan {
    /// A name server, a broker, and scenarios.
    Serve {
        namesrv: Flavour,
        broker: Flavour,
        side_by_side: &'static [&'static str],
        alone: &'static [&'static str],
    },
    /// One store directory goes from broker to broker, and each checks all that those before it wrote.
    HandOver { brokers: [Flavour; 3], end: End },
    /// A slave follows a master, and their commit logs are compared.
    Replica { master: Flavour, slave: Flavour },
    /// A slave of ours joins a master under load, takes its place, and becomes a group.
    Migrate { from: Flavour },
    /// A RocketMQ cluster of this version moves in with `mqbroker import`, and back.
    Import { origin: import::Origin, version: &'static str },
    /// Two masters, with a slave each or without, from sample files as they are; one master dies and returns.
    Masters { samples: Samples, mode: &'static str },
    /// A master with its slave, and clients that go on when the master comes back.
    Pair { scenarios: &'static [&'static str] },
    /// Three replicas, and clients that go on while leaders die.
    Group { flavour: Flavour, scenarios: &'static [&'static str] },
    /// Leaders of one group die under load, and the failed sends are counted; with or without a second broker name for
    /// producers.
    Kills { has_second_name: bool },
    /// RocketMQ's `mqadmin` and ours, on RocketMQ's servers and on ours, must print what RocketMQ's tool prints for its
    /// own.
    Tools { mode: Mode },
    /// Our broker and RocketMQ's get every kind of message, and show the same of it.
    Fields,
    /// RocketMQ's broker of this version and ours have the same users and decide the same random requests.
    Acl { version: &'static str, requests: u32 },
    /// Clients that have to sign, and a leader or master that dies.
    Signed { mode: Mode },
    /// RocketMQ's SQL92 filter and ours decide the same random cases. No server runs.
    Filter { cases: u32 },
    /// RocketMQ's own integration tests, against three broker names.
    Suite { mode: Mode, part: Part },
    /// RocketMQ's proxy in front of our brokers, and its 5.x client.
    Proxy { mode: Mode },
    /// RocketMQ's 5.x client, which speaks gRPC, and no proxy.
    Grpc { mode: Mode, has_tls: bool },
    /// The 5.x clients and the manual's installation.
    Cluster(cluster::Setup),
    /// Jobs of `rocketmq-streams`, and other uses of static topics.
    Streams(streams::Setup),
    /// `mqadmin checkMigration` on RocketMQ's servers.
    CheckMigration,
    /// RocketMQ, a master and a group get the same random requests.
    Twin,
    /// Our Rust client, with two masters or with a group.
    RustClient { broker: Flavour, mode: Mode },
}

/// One row of the matrix.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    /// What it is called.
    pub(crate) name: String,
    /// The version of the client that drives it.
    pub(crate) client: &'static str,
    /// Whether the Java client writes headers in RocketMQ's own binary form instead of JSON.
    pub(crate) is_binary: bool,
    /// Whether clients and brokers speak TLS, brokers among themselves with certificates.
    pub(crate) has_tls: bool,
    /// What it does.
    pub(crate) plan: Plan,
}

impl Row {
    pub(crate) fn new(name: impl Into<String>, client: &'static str, plan: Plan) -> Self {
        Self { name: name.into(), client, is_binary: false, has_tls: false, plan }
    }

    /// The same with binary headers.
    fn binary(self) -> Self {
        Self { name: format!("{}, binary headers", self.name), is_binary: true, ..self }
    }

    /// The same with TLS.
    pub(crate) fn tls(self) -> Self {
        Self { name: format!("{}, TLS", self.name), has_tls: true, ..self }
    }

    /// The flavour that is started where the row names another.
    pub(crate) fn actual(&self, named: &Flavour, reference: bool) -> Flavour {
        if reference && *named == Flavour::Ours { Flavour::reference(self.client) } else { named.clone() }
    }

    /// Every flavour the row starts.
    pub(crate) fn flavours(&self, reference: bool) -> Vec<Flavour> {
        let (namesrv, brokers) = self.parts();
        std::iter::once(namesrv).chain(brokers).map(|flavour| self.actual(&flavour, reference)).collect()
    }

    /// The packages of ours that the row starts.
    pub(crate) fn packages(&self, reference: bool) -> Vec<&'static str> {
        let (namesrv, brokers) = self.parts();
        let ours = |named: &Flavour| self.actual(named, reference) == Flavour::Ours;
        let packages = [
            ("namesrv", ours(&namesrv)),
            ("broker", brokers.iter().any(ours)),
            ("admin", matches!(self.plan, Plan::Tools { .. } | Plan::CheckMigration | Plan::Import { .. })),
        ];
        packages.into_iter().filter_map(|(name, is_started)| is_started.then_some(name)).collect()
    }

    /// The name server and the brokers, as the matrix names them.
    fn parts(&self) -> (Flavour, Vec<Flavour>) {
        match &self.plan {
            Plan::Serve { namesrv, broker, .. } => (namesrv.clone(), vec![broker.clone()]),
            Plan::HandOver { brokers, .. } => (BYSTANDER, brokers.to_vec()),
            Plan::Replica { master, slave } => (BYSTANDER, vec![master.clone(), slave.clone()]),
            Plan::Migrate { from } => (BYSTANDER, vec![from.clone(), OURS]),
            Plan::Import { version, .. } => (OURS, vec![Flavour::Java(version), OURS]),
            Plan::Masters { .. } | Plan::Pair { .. } | Plan::Kills { .. } => (OURS, vec![OURS]),
            Plan::Group { flavour, .. } => (flavour.clone(), vec![flavour.clone()]),
            Plan::Tools { .. } => (OURS, vec![OURS, JAVA_5]),
            Plan::Fields => (BYSTANDER, vec![OURS, FIELDS_REFERENCE]),
            Plan::Acl { version, .. } => (BYSTANDER, vec![OURS, Flavour::Java(version)]),
            Plan::Signed { .. } | Plan::Suite { .. } | Plan::Proxy { .. } | Plan::Grpc { .. } => {
                (OURS, vec![OURS])
            }
            Plan::Cluster(setup) => {
                (OURS, std::iter::once(OURS).chain(setup.further_broker.clone()).collect())
            }
            Plan::Streams(setup) => (OURS, setup.flavours()),
            Plan::CheckMigration => {
                (check_migration::NAMESRV, check_migration::BROKERS.map(|(_, flavour)| flavour).into())
            }
            Plan::Twin => (OURS, vec![OURS, twin::REFERENCE]),
            Plan::RustClient { broker, .. } => (OURS, vec![broker.clone()]),
            Plan::Filter { .. } => (BYSTANDER, Vec::new()),
        }
    }
}

/// The name server of rows that are about brokers only.
pub(crate) const BYSTANDER: Flavour = JAVA_5;
/// The broker with whose messages ours are compared.
pub(crate) const FIELDS_REFERENCE: Flavour = JAVA_5;
const JAVA_4: Flavour = Flavour::Java("4.9.7");
const JAVA_5: Flavour = Flavour::Java("5.3.3");
const OURS: Flavour = Flavour::Ours;

/// Rows that are asked for by name.
type Rows = fn() -> Vec<Row>;

/// Every kind of rows. A run has the first kind unless it asks for the quick rows.
pub(crate) const KINDS: &[(&str, Rows)] = &[
    ("classic", classic_rows),
    ("replica", replica_rows),
    ("migrate", migrate_rows),
    ("import", import::rows),
    ("masters", masters_rows),
    ("group", group_rows),
    ("tools", tools::rows),
    ("acl", acl_rows),
    ("suite", suite_rows),
    ("proxy", proxy::rows),
    ("grpc", grpc::rows),
    ("cluster", cluster::rows),
    ("lite", cluster::lite_rows),
    ("streams", streams::rows),
    ("check", check_migration::rows),
    ("twin", twin::rows),
    ("failures", safe_failures::rows),
];

/// The rows of these kinds.
pub(crate) fn of_kinds(kinds: &[String]) -> Vec<Row> {
    KINDS
        .iter()
        .filter(|(name, _)| kinds.iter().any(|kind| kind == name))
        .flat_map(|(_, rows)| rows())
        .collect()
}

/// The rows of a run, in the order in which they are printed.
pub(crate) fn matrix(quick: bool, with: &[String]) -> Vec<Row> {
    [if quick { quick_rows() } else { classic_rows() }, of_kinds(with)].concat()
}

/// Some of the classes of a suite. Its tests wait most of the time, so that parts of it run side by side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    /// Counted from 1.
    pub(crate) number: usize,
    /// How many parts there are.
    pub(crate) count: usize,
}

/// The parts of RocketMQ's own tests.
const SUITE_PARTS: usize = 6;

fn suite_rows() -> Vec<Row> {
    [suite_parts("masters", Mode::Single), suite_parts("groups", Mode::Group)].concat()
}

fn suite_parts(brokers: &str, mode: Mode) -> Vec<Row> {
    let row = |number| {
        let name = format!(
            "suite: RocketMQ {}'s own tests, {brokers}, part {number} of {SUITE_PARTS}",
            suite::VERSION
        );
        Row::new(name, suite::VERSION, Plan::Suite { mode, part: Part { number, count: SUITE_PARTS } })
    };
    (1..=SUITE_PARTS).map(row).collect()
}

fn serve(namesrv: Flavour, broker: Flavour, all: bool) -> Plan {
    let (side_by_side, alone) = if all { (SIDE_BY_SIDE, ALONE) } else { (TOGETHER, TOGETHER_ALONE) };
    Plan::Serve { namesrv, broker, side_by_side, alone }
}

fn quick_rows() -> Vec<Row> {
    let short =
        |side_by_side| Plan::Serve { namesrv: OURS, broker: OURS, side_by_side, alone: &["restart-kill"] };
    let meeting = |namesrv, broker| Plan::Serve {
        namesrv,
        broker,
        side_by_side: &["sync", "push", "rebalance", "admin-topics"],
        alone: &[],
    };
    let short_binary = Plan::Serve {
        namesrv: OURS,
        broker: OURS,
        side_by_side: &["sync", "batch", "push", "tags", "lite-subscribe", "admin-topics", "admin-messages"],
        alone: &[],
    };
    vec![
        Row::new("serve: ours, client 4.9.8", "4.9.8", short(QUICK)),
        Row::new("serve: ours, client 5.5.0", "5.5.0", short(BESIDE_SUITE)),
        Row::new("serve: ours, client 4.9.8", "4.9.8", meeting(OURS, OURS)).tls(),
        go_row(),
        Row::new("serve: ours, client 5.5.0", "5.5.0", short_binary).binary(),
        Row::new("meet: our broker, name server 5.3.3", "5.5.0", meeting(JAVA_5, OURS)),
        Row::new("meet: broker 4.9.7, our name server", "4.9.8", meeting(OURS, JAVA_4)),
        hand_over([JAVA_5, OURS, JAVA_5], End::Kill),
        fields_row("5.5.0"),
        filter_row(4_000),
        cluster::quick_row(),
        rust_row(OURS, Mode::Group),
    ]
}

fn classic_rows() -> Vec<Row> {
    vec![
        Row::new("serve: ours, client 4.9.8", "4.9.8", serve(OURS, OURS, true)),
        Row::new("serve: ours, client 5.5.0", "5.5.0", serve(OURS, OURS, true)),
        go_row(),
        Row::new("serve: ours, client 4.9.8", "4.9.8", serve(OURS, OURS, true)).binary(),
        Row::new("serve: ours, client 5.5.0", "5.5.0", serve(OURS, OURS, true)).binary(),
        Row::new("serve: ours, client 4.9.8", "4.9.8", serve(OURS, OURS, false)).tls(),
        Row::new("serve: ours, client 5.5.0", "5.5.0", serve(OURS, OURS, false)).tls(),
        Row::new("meet: our broker, name server 4.9.7", "4.9.8", serve(JAVA_4, OURS, false)),
        Row::new("meet: our broker, name server 5.3.3", "5.5.0", serve(JAVA_5, OURS, false)),
        Row::new("meet: broker 4.9.7, our name server", "4.9.8", serve(OURS, JAVA_4, false)),
        Row::new("meet: broker 5.3.3, our name server", "5.5.0", serve(OURS, JAVA_5, false)),
        hand_over([JAVA_4, OURS, JAVA_4], End::Stop),
        hand_over([JAVA_5, OURS, JAVA_5], End::Stop),
        hand_over([OURS, JAVA_4, OURS], End::Stop),
        hand_over([OURS, JAVA_5, OURS], End::Stop),
        hand_over([JAVA_4, OURS, JAVA_4], End::Kill),
        hand_over([JAVA_5, OURS, JAVA_5], End::Kill),
        hand_over([OURS, JAVA_5, OURS], End::Kill),
        fields_row("4.9.8"),
        fields_row("5.5.0"),
        filter_row(100_000),
        rust_row(OURS, Mode::Single),
        rust_row(OURS, Mode::Group),
        rust_row(JAVA_5, Mode::Single),
    ]
}

fn rust_row(broker: Flavour, mode: Mode) -> Row {
    let brokers = if mode == Mode::Group { "a group" } else { "two masters" };
    let name = format!("rust: our client, {brokers}, {}", called(&broker));
    // The version only chooses the servers of `--reference`.
    Row::new(name, "5.5.0", Plan::RustClient { broker, mode })
}

fn filter_row(cases: u32) -> Row {
    Row::new("filter: ours and 5.3.3 decide alike", "5.5.0", Plan::Filter { cases })
}

fn fields_row(client: &'static str) -> Row {
    Row::new(format!("fields: ours and 5.3.3 show the same, client {client}"), client, Plan::Fields)
}

fn go_row() -> Row {
    let plan = Plan::Serve { namesrv: OURS, broker: OURS, side_by_side: GO_SCENARIOS, alone: &[] };
    Row::new("serve: ours, Go client", GO, plan)
}

fn hand_over(brokers: [Flavour; 3], end: End) -> Row {
    let path: Vec<&str> = brokers.iter().map(called).collect();
    let name = format!("store: {}, {}", path.join(" → "), end.word());
    // A 5.x client sends requests that a 4.9 broker does not know.
    let client = if brokers.contains(&JAVA_4) { "4.9.8" } else { "5.5.0" };
    Row::new(name, client, Plan::HandOver { brokers, end })
}

fn called(flavour: &Flavour) -> &'static str {
    match flavour {
        Flavour::Ours => "ours",
        Flavour::Java(version) => version,
    }
}

fn replica_rows() -> Vec<Row> {
    let pair = |master: Flavour, slave: Flavour| {
        let name = format!("replica: {} follows {}", called(&slave), called(&master));
        let client = if master == JAVA_4 || slave == JAVA_4 { "4.9.8" } else { "5.5.0" };
        Row::new(name, client, Plan::Replica { master, slave })
    };
    vec![
        pair(OURS, JAVA_4),
        pair(OURS, JAVA_5),
        pair(JAVA_4, OURS),
        pair(JAVA_5, OURS),
        pair(OURS, OURS),
        pair(OURS, OURS).tls(),
        pair(JAVA_4, JAVA_4),
        pair(JAVA_5, JAVA_5),
    ]
}

fn migrate_rows() -> Vec<Row> {
    vec![
        Row::new("migrate: 4.9.7 → ours → a group", "4.9.8", Plan::Migrate { from: JAVA_4 }),
        Row::new("migrate: 5.3.3 → ours → a group", "5.5.0", Plan::Migrate { from: JAVA_5 }),
    ]
}

fn masters_rows() -> Vec<Row> {
    let row = |samples, mode, client| {
        let whose = if samples == Samples::Ours { "our" } else { "RocketMQ's" };
        Row::new(format!("masters: {whose} {mode}, client {client}"), client, Plan::Masters { samples, mode })
    };
    vec![
        row(Samples::Ours, "2m-2s-sync", "5.5.0"),
        row(Samples::RocketMq, "2m-2s-sync", "4.9.8"),
        row(Samples::Ours, "2m-2s-async", "4.9.8"),
        row(Samples::RocketMq, "2m-2s-async", "5.5.0"),
        row(Samples::Ours, "2m-noslave", "5.5.0"),
        row(Samples::RocketMq, "2m-noslave", "4.9.8"),
        pair_row("5.5.0", KINDS_IN_A_PAIR),
        pair_row("4.9.8", KINDS_IN_A_PAIR),
        pair_row(GO, GO_KINDS_IN_A_PAIR),
    ]
}

fn pair_row(client: &'static str, scenarios: &'static [&'static str]) -> Row {
    let name = format!("pair: every kind of message, and a killed master, client {client}");
    Row::new(name, client, Plan::Pair { scenarios })
}

fn group_rows() -> Vec<Row> {
    let plan = |scenarios| Plan::Group { flavour: OURS, scenarios };
    let kills = |client, has_second_name| {
        let names = if has_second_name { "two broker names" } else { "one broker name" };
        Row::new(
            format!("group: sends during kills, {names}, client {client}"),
            client,
            Plan::Kills { has_second_name },
        )
    };
    vec![
        kills("5.5.0", true),
        kills("4.9.8", true),
        kills("5.5.0", false),
        kills("4.9.8", false),
        Row::new("group: leaders killed, client 5.5.0", "5.5.0", plan(&["leader-kill"])),
        Row::new("group: leaders paused, client 5.5.0", "5.5.0", plan(&["leader-pause"])),
        Row::new("group: leaders restarted, client 5.5.0", "5.5.0", plan(&["leader-restart"])),
        Row::new("group: leaders killed, client 4.9.8", "4.9.8", plan(&["leader-kill"])),
        Row::new(
            "group: transactions, client 5.5.0",
            "5.5.0",
            plan(&["transactions,sql", "transactions-leader-kill"]),
        ),
        Row::new(
            "group: transactions, client 4.9.8",
            "4.9.8",
            plan(&["transactions,sql", "transactions-leader-kill"]),
        ),
        Row::new(
            "group: timers and a killed leader, client 5.5.0",
            "5.5.0",
            plan(&["timer", "timer-leader-kill"]),
        ),
        Row::new(
            "group: timers and a killed leader, client 4.9.8",
            "4.9.8",
            plan(&["timer", "timer-leader-kill"]),
        ),
        Row::new("group: leaders killed, client 5.5.0", "5.5.0", plan(&["leader-kill"])).tls(),
        Row::new("group: leaders killed, client 4.9.8", "4.9.8", plan(&["leader-kill"])).tls(),
        Row::new("group: rolling restart, client 5.5.0", "5.5.0", plan(&["rolling-restart"])),
        Row::new("group: rolling restart, client 4.9.8", "4.9.8", plan(&["rolling-restart"])),
        Row::new("group: everything, and a rolling restart, Go client", GO, plan(GO_IN_A_GROUP)),
    ]
}

fn acl_rows() -> Vec<Row> {
    let decide = |version, client| {
        let plan = Plan::Acl { version, requests: 4_000 };
        Row::new(format!("acl: ours and {version} decide alike"), client, plan)
    };
    let signed = |name, mode, client| {
        Row::new(format!("acl: signed, {name}, client {client}"), client, Plan::Signed { mode })
    };
    vec![
        decide("5.5.0", "5.5.0"),
        decide("4.9.7", "4.9.8"),
        signed("single", Mode::Single, "5.5.0"),
        signed("single", Mode::Single, "4.9.8"),
        signed("pair", Mode::Pair, "5.5.0"),
        signed("group", Mode::Group, "5.5.0"),
        signed("group", Mode::Group, "4.9.8"),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_rows_have_one_name() {
        let all: Vec<Row> = KINDS.iter().flat_map(|(_, rows)| rows()).collect();
        let names: BTreeSet<&str> = all.iter().map(|row| row.name.as_str()).collect();
        assert_eq!(names.len(), all.len());
    }

    #[test]
    fn every_classic_row_has_something_of_ours() {
        let mut classic = [matrix(true, &[]), matrix(false, &[])].concat();
        classic.retain(|row| !matches!(row.plan, Plan::Filter { .. }));
        assert!(classic.iter().all(|row| row.flavours(false).contains(&Flavour::Ours)));
        assert!(classic.iter().all(|row| !row.flavours(true).contains(&Flavour::Ours)));
    }
}

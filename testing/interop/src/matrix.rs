//! The test matrix: which servers are tested with which clients, and what each row checks.
//!
//! Rows that need more than a classic single master are selected with `--with`.

use crate::scenarios::{
    CONCURRENT, GO_IN_A_GROUP, GO_KINDS_IN_A_PAIR, GO_SCENARIOS, KINDS_IN_A_PAIR, MIXED_CONCURRENT,
    MIXED_SEQUENTIAL, NOT_IN_SUITE, QUICK, SEQUENTIAL,
};
use crate::server::Flavour;
use crate::{check_migration, cluster, grpc, import, proxy, safe_failures, streams, suite, tools, twin};

/// How a broker is ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopMode {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
}

impl StopMode {
    /// The mode's name in driver requests and row names.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Kill => "kill",
        }
    }
}

/// The `client` of rows that use the Go client; other rows give a Java client version.
pub(crate) const GO: &str = "go";

/// The sample files with which a row starts brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SampleSource {
    /// `conf/` of this repository.
    Trireme,
    /// RocketMQ's distribution; the files are identical in 4.9.7 and 5.3.3.
    RocketMq,
}

impl SampleSource {
    /// The directory, from the workspace root.
    pub(crate) fn directory(self) -> &'static str {
        match self {
            Self::Trireme => "conf",
            Self::RocketMq => "testing/interop/samples",
        }
    }
}

/// The brokers of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BrokerTopology {
    /// One master.
    Single,
    /// A master and its slave.
    Pair,
    /// A Raft group of three replicas. The tools rows compare it with one RocketMQ master.
    Group,
}

/// What a row does.
#[derive(Debug, Clone)]
pub(crate) enum RowPlan {
    /// A name server, a broker, and scenarios.
    Serve {
        namesrv: Flavour,
        broker: Flavour,
        concurrent: &'static [&'static str],
        sequential: &'static [&'static str],
    },
    /// Brokers open the same store in turn, and each must serve what its predecessors wrote.
    HandOver { brokers: [Flavour; 3], end: StopMode },
    /// A slave follows a master, and their commit logs are compared.
    Replica { master: Flavour, slave: Flavour },
    /// A slave of ours joins a master under load, takes its place, and becomes a group.
    Migrate { from: Flavour },
    /// A RocketMQ cluster of this version is migrated with `mqbroker import`, then rolled back.
    Import { origin: import::SourceMode, version: &'static str },
    /// Two masters, with or without slaves, from unmodified sample files; one master dies and returns.
    Masters { samples: SampleSource, mode: &'static str },
    /// A master with its slave; clients must continue after the master restarts.
    Pair { scenarios: &'static [&'static str] },
    /// Three replicas; clients must continue while leaders die.
    Group { flavour: Flavour, scenarios: &'static [&'static str] },
    /// Leaders of one group die under load, and the failed sends are counted; with or without a second broker name for
    /// producers.
    Kills { has_second_name: bool },
    /// RocketMQ's `mqadmin` and ours, on RocketMQ's servers and on ours, must print what RocketMQ's tool prints for its
    /// own.
    Tools { mode: BrokerTopology },
    /// Every kind of message must have the same fields on our broker and on RocketMQ's.
    Fields,
    /// RocketMQ's broker of this version and ours have the same users and decide the same random requests.
    Acl { version: &'static str, requests: u32 },
    /// Clients that have to sign, and a leader or master that dies.
    Signed { mode: BrokerTopology },
    /// RocketMQ's SQL92 filter and ours decide the same random cases. No server runs.
    Filter { cases: u32 },
    /// RocketMQ's own integration tests, against three broker names.
    Suite { mode: BrokerTopology, part: SuitePart },
    /// RocketMQ's proxy in front of our brokers, and its 5.x client.
    Proxy { mode: BrokerTopology },
    /// RocketMQ's 5.x client, which speaks gRPC, and no proxy.
    Grpc { mode: BrokerTopology, has_tls: bool },
    /// The 5.x clients and the manual's installation.
    Cluster(cluster::ClusterSetup),
    /// Jobs of `rocketmq-streams`, and other uses of static topics.
    Streams(streams::StreamsSetup),
    /// `mqadmin checkMigration` on RocketMQ's servers.
    CheckMigration,
    /// RocketMQ, a master and a group get the same random requests.
    Twin,
    /// Our Rust client, with two masters or with a group.
    RustClient { broker: Flavour, mode: BrokerTopology },
}

/// One test configuration.
#[derive(Debug, Clone)]
pub(crate) struct MatrixRow {
    pub(crate) name: String,
    /// The version of the client that drives it.
    pub(crate) client: &'static str,
    /// Whether the Java client writes headers in RocketMQ's own binary form instead of JSON.
    pub(crate) is_binary: bool,
    /// Whether clients and brokers speak TLS, brokers among themselves with certificates.
    pub(crate) has_tls: bool,
    pub(crate) plan: RowPlan,
}

impl MatrixRow {
    pub(crate) fn new(name: impl Into<String>, client: &'static str, plan: RowPlan) -> Self {
        Self { name: name.into(), client, is_binary: false, has_tls: false, plan }
    }

    /// This row with binary headers.
    fn binary(self) -> Self {
        Self { name: format!("{}, binary headers", self.name), is_binary: true, ..self }
    }

    /// This row with TLS.
    pub(crate) fn tls(self) -> Self {
        Self { name: format!("{}, TLS", self.name), has_tls: true, ..self }
    }

    /// The flavour to start for `named`: with `--reference`, RocketMQ replaces Trireme.
    pub(crate) fn effective_flavour(&self, named: &Flavour, reference: bool) -> Flavour {
        if reference && *named == Flavour::Trireme { Flavour::reference(self.client) } else { named.clone() }
    }

    /// Every flavour the row starts.
    pub(crate) fn flavours(&self, reference: bool) -> Vec<Flavour> {
        let (namesrv, brokers) = self.servers();
        std::iter::once(namesrv)
            .chain(brokers)
            .map(|flavour| self.effective_flavour(&flavour, reference))
            .collect()
    }

    /// Our Cargo packages that the row runs.
    pub(crate) fn packages(&self, reference: bool) -> Vec<&'static str> {
        let (namesrv, brokers) = self.servers();
        let is_trireme = |named: &Flavour| self.effective_flavour(named, reference) == Flavour::Trireme;
        let packages = [
            ("namesrv", is_trireme(&namesrv)),
            ("broker", brokers.iter().any(is_trireme)),
            (
                "admin",
                matches!(self.plan, RowPlan::Tools { .. } | RowPlan::CheckMigration | RowPlan::Import { .. }),
            ),
        ];
        packages.into_iter().filter_map(|(name, is_started)| is_started.then_some(name)).collect()
    }

    /// The name server and the brokers, as the matrix names them.
    fn servers(&self) -> (Flavour, Vec<Flavour>) {
        match &self.plan {
            RowPlan::Serve { namesrv, broker, .. } => (namesrv.clone(), vec![broker.clone()]),
            RowPlan::HandOver { brokers, .. } => (NEUTRAL_NAMESRV, brokers.to_vec()),
            RowPlan::Replica { master, slave } => (NEUTRAL_NAMESRV, vec![master.clone(), slave.clone()]),
            RowPlan::Migrate { from } => (NEUTRAL_NAMESRV, vec![from.clone(), TRIREME]),
            RowPlan::Import { version, .. } => (TRIREME, vec![Flavour::Java(version), TRIREME]),
            RowPlan::Masters { .. } | RowPlan::Pair { .. } | RowPlan::Kills { .. } => {
                (TRIREME, vec![TRIREME])
            }
            RowPlan::Group { flavour, .. } => (flavour.clone(), vec![flavour.clone()]),
            RowPlan::Tools { .. } => (TRIREME, vec![TRIREME, OUTPUT_REFERENCE]),
            RowPlan::Fields => (OUTPUT_REFERENCE, vec![TRIREME, OUTPUT_REFERENCE]),
            RowPlan::Acl { version, .. } => (NEUTRAL_NAMESRV, vec![TRIREME, Flavour::Java(version)]),
            RowPlan::Signed { .. } | RowPlan::Suite { .. } | RowPlan::Proxy { .. } | RowPlan::Grpc { .. } => {
                (TRIREME, vec![TRIREME])
            }
            RowPlan::Cluster(setup) => {
                (TRIREME, std::iter::once(TRIREME).chain(setup.extra_broker.clone()).collect())
            }
            RowPlan::Streams(setup) => (TRIREME, setup.flavours()),
            RowPlan::CheckMigration => {
                (check_migration::NAMESRV, check_migration::BROKERS.map(|(_, flavour)| flavour).into())
            }
            RowPlan::Twin => (TRIREME, vec![TRIREME, twin::REFERENCE]),
            RowPlan::RustClient { broker, .. } => (TRIREME, vec![broker.clone()]),
            RowPlan::Filter { .. } => (NEUTRAL_NAMESRV, Vec::new()),
        }
    }
}

/// The name server of rows that are about brokers only.
pub(crate) const NEUTRAL_NAMESRV: Flavour = JAVA_5;
/// The release that our broker reports as its version, and whose message fields, tool output and metrics it reproduces.
pub(crate) const OUTPUT_REFERENCE: Flavour = Flavour::Java("5.3.3");
const JAVA_4: Flavour = Flavour::Java("4.9.7");
const JAVA_5: Flavour = Flavour::Java("5.5.1");
const TRIREME: Flavour = Flavour::Trireme;

/// Builds the rows of one kind.
type RowsFn = fn() -> Vec<MatrixRow>;

/// All kinds of rows. `classic` runs by default, unless `--quick` is given.
pub(crate) const KINDS: &[(&str, RowsFn)] = &[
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
pub(crate) fn rows_of_kinds(kinds: &[String]) -> Vec<MatrixRow> {
    KINDS
        .iter()
        .filter(|(name, _)| kinds.iter().any(|kind| kind == name))
        .flat_map(|(_, rows)| rows())
        .collect()
}

/// The rows of a run, in the order in which they are printed.
pub(crate) fn matrix(quick: bool, with: &[String]) -> Vec<MatrixRow> {
    [if quick { quick_rows() } else { classic_rows() }, rows_of_kinds(with)].concat()
}

/// A shard of a suite's test classes. The tests mostly wait, so shards run concurrently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SuitePart {
    /// Counted from 1.
    pub(crate) number: usize,
    /// How many parts there are.
    pub(crate) count: usize,
}

/// The number of shards of RocketMQ's own tests.
const SUITE_PARTS: usize = 6;

fn suite_rows() -> Vec<MatrixRow> {
    [suite_parts("masters", BrokerTopology::Single), suite_parts("groups", BrokerTopology::Group)].concat()
}

fn suite_parts(brokers: &str, mode: BrokerTopology) -> Vec<MatrixRow> {
    let row = |number| {
        let name = format!(
            "suite: RocketMQ {}'s own tests, {brokers}, part {number} of {SUITE_PARTS}",
            suite::VERSION
        );
        MatrixRow::new(
            name,
            suite::VERSION,
            RowPlan::Suite { mode, part: SuitePart { number, count: SUITE_PARTS } },
        )
    };
    (1..=SUITE_PARTS).map(row).collect()
}

fn serve(namesrv: Flavour, broker: Flavour, all: bool) -> RowPlan {
    let (concurrent, sequential) =
        if all { (CONCURRENT, SEQUENTIAL) } else { (MIXED_CONCURRENT, MIXED_SEQUENTIAL) };
    RowPlan::Serve { namesrv, broker, concurrent, sequential }
}

fn quick_rows() -> Vec<MatrixRow> {
    let short = |concurrent| RowPlan::Serve {
        namesrv: TRIREME,
        broker: TRIREME,
        concurrent,
        sequential: &["restart-kill"],
    };
    let mixed = |namesrv, broker| RowPlan::Serve {
        namesrv,
        broker,
        concurrent: &["sync", "push", "rebalance", "admin-topics"],
        sequential: &[],
    };
    let short_binary = RowPlan::Serve {
        namesrv: TRIREME,
        broker: TRIREME,
        concurrent: &["sync", "batch", "push", "tags", "lite-subscribe", "admin-topics", "admin-messages"],
        sequential: &[],
    };
    vec![
        MatrixRow::new("serve: ours, client 4.9.8", "4.9.8", short(QUICK)),
        MatrixRow::new("serve: ours, client 5.5.1", "5.5.1", short(NOT_IN_SUITE)),
        MatrixRow::new("serve: ours, client 4.9.8", "4.9.8", mixed(TRIREME, TRIREME)).tls(),
        go_row(),
        MatrixRow::new("serve: ours, client 5.5.1", "5.5.1", short_binary).binary(),
        MatrixRow::new("meet: our broker, name server 5.5.1", "5.5.1", mixed(JAVA_5, TRIREME)),
        MatrixRow::new("meet: broker 4.9.7, our name server", "4.9.8", mixed(TRIREME, JAVA_4)),
        hand_over([JAVA_5, TRIREME, JAVA_5], StopMode::Kill),
        fields_row("5.5.1"),
        filter_row(4_000),
        cluster::quick_row(),
        rust_row(TRIREME, BrokerTopology::Group),
    ]
}

fn classic_rows() -> Vec<MatrixRow> {
    vec![
        MatrixRow::new("serve: ours, client 4.9.8", "4.9.8", serve(TRIREME, TRIREME, true)),
        MatrixRow::new("serve: ours, client 5.5.1", "5.5.1", serve(TRIREME, TRIREME, true)),
        go_row(),
        MatrixRow::new("serve: ours, client 4.9.8", "4.9.8", serve(TRIREME, TRIREME, true)).binary(),
        MatrixRow::new("serve: ours, client 5.5.1", "5.5.1", serve(TRIREME, TRIREME, true)).binary(),
        MatrixRow::new("serve: ours, client 4.9.8", "4.9.8", serve(TRIREME, TRIREME, false)).tls(),
        MatrixRow::new("serve: ours, client 5.5.1", "5.5.1", serve(TRIREME, TRIREME, false)).tls(),
        MatrixRow::new("meet: our broker, name server 4.9.7", "4.9.8", serve(JAVA_4, TRIREME, false)),
        MatrixRow::new("meet: our broker, name server 5.5.1", "5.5.1", serve(JAVA_5, TRIREME, false)),
        MatrixRow::new("meet: broker 4.9.7, our name server", "4.9.8", serve(TRIREME, JAVA_4, false)),
        MatrixRow::new("meet: broker 5.5.1, our name server", "5.5.1", serve(TRIREME, JAVA_5, false)),
        hand_over([JAVA_4, TRIREME, JAVA_4], StopMode::Stop),
        hand_over([JAVA_5, TRIREME, JAVA_5], StopMode::Stop),
        hand_over([TRIREME, JAVA_4, TRIREME], StopMode::Stop),
        hand_over([TRIREME, JAVA_5, TRIREME], StopMode::Stop),
        hand_over([JAVA_4, TRIREME, JAVA_4], StopMode::Kill),
        hand_over([JAVA_5, TRIREME, JAVA_5], StopMode::Kill),
        hand_over([TRIREME, JAVA_5, TRIREME], StopMode::Kill),
        fields_row("4.9.8"),
        fields_row("5.5.1"),
        filter_row(100_000),
        rust_row(TRIREME, BrokerTopology::Single),
        rust_row(TRIREME, BrokerTopology::Group),
        rust_row(JAVA_5, BrokerTopology::Single),
    ]
}

fn rust_row(broker: Flavour, mode: BrokerTopology) -> MatrixRow {
    let brokers = if mode == BrokerTopology::Group { "a group" } else { "two masters" };
    let name = format!("rust: our client, {brokers}, {}", flavour_label(&broker));
    // The version only chooses the servers of `--reference`.
    MatrixRow::new(name, "5.5.1", RowPlan::RustClient { broker, mode })
}

fn filter_row(cases: u32) -> MatrixRow {
    MatrixRow::new("filter: ours and 5.5.1 decide alike", "5.5.1", RowPlan::Filter { cases })
}

fn fields_row(client: &'static str) -> MatrixRow {
    MatrixRow::new(format!("fields: ours and 5.3.3 show the same, client {client}"), client, RowPlan::Fields)
}

fn go_row() -> MatrixRow {
    let plan =
        RowPlan::Serve { namesrv: TRIREME, broker: TRIREME, concurrent: GO_SCENARIOS, sequential: &[] };
    MatrixRow::new("serve: ours, Go client", GO, plan)
}

fn hand_over(brokers: [Flavour; 3], end: StopMode) -> MatrixRow {
    let path: Vec<&str> = brokers.iter().map(flavour_label).collect();
    let name = format!("store: {}, {}", path.join(" → "), end.word());
    // A 5.x client sends requests that a 4.9 broker does not know.
    let client = if brokers.contains(&JAVA_4) { "4.9.8" } else { "5.5.1" };
    MatrixRow::new(name, client, RowPlan::HandOver { brokers, end })
}

fn flavour_label(flavour: &Flavour) -> &'static str {
    match flavour {
        Flavour::Trireme => "ours",
        Flavour::Java(version) => version,
    }
}

fn replica_rows() -> Vec<MatrixRow> {
    let pair = |master: Flavour, slave: Flavour| {
        let name = format!("replica: {} follows {}", flavour_label(&slave), flavour_label(&master));
        let client = if master == JAVA_4 || slave == JAVA_4 { "4.9.8" } else { "5.5.1" };
        MatrixRow::new(name, client, RowPlan::Replica { master, slave })
    };
    vec![
        pair(TRIREME, JAVA_4),
        pair(TRIREME, JAVA_5),
        pair(JAVA_4, TRIREME),
        pair(JAVA_5, TRIREME),
        pair(TRIREME, TRIREME),
        pair(TRIREME, TRIREME).tls(),
        pair(JAVA_4, JAVA_4),
        pair(JAVA_5, JAVA_5),
    ]
}

fn migrate_rows() -> Vec<MatrixRow> {
    vec![
        MatrixRow::new("migrate: 4.9.7 → ours → a group", "4.9.8", RowPlan::Migrate { from: JAVA_4 }),
        MatrixRow::new("migrate: 5.5.1 → ours → a group", "5.5.1", RowPlan::Migrate { from: JAVA_5 }),
    ]
}

fn masters_rows() -> Vec<MatrixRow> {
    let row = |samples, mode, client| {
        let owner = if samples == SampleSource::Trireme { "our" } else { "RocketMQ's" };
        MatrixRow::new(
            format!("masters: {owner} {mode}, client {client}"),
            client,
            RowPlan::Masters { samples, mode },
        )
    };
    vec![
        row(SampleSource::Trireme, "2m-2s-sync", "5.5.1"),
        row(SampleSource::RocketMq, "2m-2s-sync", "4.9.8"),
        row(SampleSource::Trireme, "2m-2s-async", "4.9.8"),
        row(SampleSource::RocketMq, "2m-2s-async", "5.5.1"),
        row(SampleSource::Trireme, "2m-noslave", "5.5.1"),
        row(SampleSource::RocketMq, "2m-noslave", "4.9.8"),
        pair_row("5.5.1", KINDS_IN_A_PAIR),
        pair_row("4.9.8", KINDS_IN_A_PAIR),
        pair_row(GO, GO_KINDS_IN_A_PAIR),
    ]
}

fn pair_row(client: &'static str, scenarios: &'static [&'static str]) -> MatrixRow {
    let name = format!("pair: every kind of message, and a killed master, client {client}");
    MatrixRow::new(name, client, RowPlan::Pair { scenarios })
}

fn group_rows() -> Vec<MatrixRow> {
    let plan = |scenarios| RowPlan::Group { flavour: TRIREME, scenarios };
    let kills = |client, has_second_name| {
        let names = if has_second_name { "two broker names" } else { "one broker name" };
        MatrixRow::new(
            format!("group: sends during kills, {names}, client {client}"),
            client,
            RowPlan::Kills { has_second_name },
        )
    };
    vec![
        kills("5.5.1", true),
        kills("4.9.8", true),
        kills("5.5.1", false),
        kills("4.9.8", false),
        MatrixRow::new("group: leaders killed, client 5.5.1", "5.5.1", plan(&["leader-kill"])),
        MatrixRow::new("group: leaders paused, client 5.5.1", "5.5.1", plan(&["leader-pause"])),
        MatrixRow::new("group: leaders restarted, client 5.5.1", "5.5.1", plan(&["leader-restart"])),
        MatrixRow::new("group: leaders killed, client 4.9.8", "4.9.8", plan(&["leader-kill"])),
        MatrixRow::new(
            "group: transactions, client 5.5.1",
            "5.5.1",
            plan(&["transactions,sql", "transactions-leader-kill"]),
        ),
        MatrixRow::new(
            "group: transactions, client 4.9.8",
            "4.9.8",
            plan(&["transactions,sql", "transactions-leader-kill"]),
        ),
        MatrixRow::new(
            "group: timers and a killed leader, client 5.5.1",
            "5.5.1",
            plan(&["timer", "timer-leader-kill"]),
        ),
        MatrixRow::new(
            "group: timers and a killed leader, client 4.9.8",
            "4.9.8",
            plan(&["timer", "timer-leader-kill"]),
        ),
        MatrixRow::new("group: leaders killed, client 5.5.1", "5.5.1", plan(&["leader-kill"])).tls(),
        MatrixRow::new("group: leaders killed, client 4.9.8", "4.9.8", plan(&["leader-kill"])).tls(),
        MatrixRow::new("group: rolling restart, client 5.5.1", "5.5.1", plan(&["rolling-restart"])),
        MatrixRow::new("group: rolling restart, client 4.9.8", "4.9.8", plan(&["rolling-restart"])),
        MatrixRow::new("group: everything, and a rolling restart, Go client", GO, plan(GO_IN_A_GROUP)),
    ]
}

fn acl_rows() -> Vec<MatrixRow> {
    let decide = |version, client| {
        let plan = RowPlan::Acl { version, requests: 4_000 };
        MatrixRow::new(format!("acl: ours and {version} decide alike"), client, plan)
    };
    let signed = |name, mode, client| {
        MatrixRow::new(format!("acl: signed, {name}, client {client}"), client, RowPlan::Signed { mode })
    };
    vec![
        decide("5.5.1", "5.5.1"),
        decide("4.9.7", "4.9.8"),
        signed("single", BrokerTopology::Single, "5.5.1"),
        signed("single", BrokerTopology::Single, "4.9.8"),
        signed("pair", BrokerTopology::Pair, "5.5.1"),
        signed("group", BrokerTopology::Group, "5.5.1"),
        signed("group", BrokerTopology::Group, "4.9.8"),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_rows_have_one_name() {
        let all: Vec<MatrixRow> = KINDS.iter().flat_map(|(_, rows)| rows()).collect();
        let names: BTreeSet<&str> = all.iter().map(|row| row.name.as_str()).collect();
        assert_eq!(names.len(), all.len());
    }

    #[test]
    fn every_classic_row_starts_a_trireme_server() {
        let mut classic = [matrix(true, &[]), matrix(false, &[])].concat();
        classic.retain(|row| !matches!(row.plan, RowPlan::Filter { .. }));
        assert!(classic.iter().all(|row| row.flavours(false).contains(&Flavour::Trireme)));
        assert!(classic.iter().all(|row| !row.flavours(true).contains(&Flavour::Trireme)));
    }
}

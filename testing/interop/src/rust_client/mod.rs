//! Our own Rust client against real brokers, ours and RocketMQ's. It runs in this process.

mod failover;
mod features;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use trireme_client::{Admin, Client, ClientConfig, MessageExt, PopConsumer, Received, TopicConfig};

use crate::matrix::{BrokerTopology, MatrixRow};
use crate::report::{self, CheckResult};
use crate::row_runner::replicas;
use crate::server::Flavour;
use crate::test_env::TestEnv;
use crate::{RunContext, ports};

/// The timeout of a scenario.
const WAIT_MAX: Duration = Duration::from_secs(90);
/// Longer than any row, which disables a periodic refresh or timeout.
const NEVER: Duration = Duration::from_secs(3_600);
const CLUSTER: &str = "InteropCluster";
const READ_WRITE: i32 = 6;

/// Runs the row: a check for each feature, and in a group one for each way to lose a leader.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    broker: &Flavour,
    mode: BrokerTopology,
) -> anyhow::Result<()> {
    let flavour = row.effective_flavour(broker, run.reference);
    env.start_namesrv(row.effective_flavour(&Flavour::Trireme, run.reference))?;
    let master = |name: &str| {
        let store = env.path().join(format!("store-{name}"));
        // RocketMQ records the end of a transaction up to 3 s late. If it checks before that, it commits the message twice.
        let later = |key| (key, "6000".to_owned());
        let keys =
            [("brokerName", name.to_owned()), later("transactionTimeOut"), later("transactionCheckInterval")];
        Ok(env.broker(name, flavour.clone(), ports::allocate()?, &store, &keys))
    };
    let (mut servers, broker_names) = match mode {
        BrokerTopology::Group => (replicas(env, &flavour, None)?, 1),
        _ => (["broker-a", "broker-b"].into_iter().map(master).collect::<anyhow::Result<_>>()?, 2),
    };
    for server in &mut servers {
        server.settings.set("enablePropertyFilter", true);
    }
    env.add_all(servers)?;
    env.execute("leader")?;
    let mut record = |check: CheckResult| {
        let lie = run.lie.as_ref().map(|_| "a driver that lies".to_owned());
        let check = CheckResult { violations: check.violations.into_iter().chain(lie).collect(), ..check };
        report::print_check(&row.name, &check);
        checks.push(check);
    };
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?.block_on(async {
        let cluster = ClusterHandle { name_servers: env.namesrv(), broker_names };
        let features = tokio::join!(
            run_scenario("transactions", features::transactions(&cluster)),
            run_scenario("pop", features::pop(&cluster)),
            run_scenario("fifo", features::fifo(&cluster)),
            run_scenario("sql92", features::sql92(&cluster)),
            run_scenario("recall", features::recall(&cluster)),
            run_scenario("request", features::request(&cluster)),
        );
        <[CheckResult; 6]>::from(features).into_iter().for_each(&mut record);
        if mode == BrokerTopology::Group {
            for fault in ["hand-over", "kill", "pause"] {
                record(run_scenario(fault, failover::run_failover(&cluster, env, fault)).await);
            }
        }
    });
    Ok(())
}

/// Runs a scenario, which returns its measurements.
async fn run_scenario(name: &str, scenario: impl Future<Output = anyhow::Result<String>>) -> CheckResult {
    let started = Instant::now();
    let (details, violations) =
        match tokio::time::timeout(WAIT_MAX, scenario).await.context("it hangs").flatten() {
            Ok(details) => (details, Vec::new()),
            Err(error) => (String::new(), vec![format!("{error:#}")]),
        };
    CheckResult {
        name: name.to_owned(),
        violations,
        details,
        millis: u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX),
    }
}

/// The servers of the row.
struct ClusterHandle {
    name_servers: String,
    broker_names: usize,
}

impl ClusterHandle {
    /// A client without periodic route refresh.
    fn client(&self) -> anyhow::Result<Client> {
        // A newly started JVM responds slowly, and so does a group during an election.
        let call_timeout = Duration::from_secs(20);
        Ok(Client::start(ClientConfig {
            route_poll: NEVER,
            call_timeout,
            ..ClientConfig::new(&self.name_servers)
        })?)
    }

    /// Creates a topic with two queues at each broker name, and returns a client.
    async fn with_topic(&self, topic: &str) -> anyhow::Result<Client> {
        let client = self.client()?;
        let admin = Admin::new(&client);
        while !admin.topic_route(topic).await.is_ok_and(|route| route.queue_datas.len() == self.broker_names)
        {
            admin.create_topic(CLUSTER, &TopicConfig::new(topic, 2, 2, READ_WRITE)).await?;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(client)
    }
}

fn producer_config(group: &str) -> trireme_client::ProducerConfig {
    trireme_client::ProducerConfig {
        send_timeout: Duration::from_secs(20),
        ..trireme_client::ProducerConfig::new(group)
    }
}

fn text(message: &MessageExt) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

/// Receives exactly this many messages.
async fn receive(consumer: &mut PopConsumer, count: usize) -> anyhow::Result<Vec<Received>> {
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(consumer.receive(32, WAIT_MAX).await?);
    }
    ensure!(all.len() == count, "expected {count} messages, got {:?}", sorted(&all));
    Ok(all)
}

fn sorted(messages: &[Received]) -> Vec<String> {
    let mut bodies: Vec<String> = messages.iter().map(|message| text(message)).collect();
    bodies.sort();
    bodies
}

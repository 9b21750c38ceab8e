//! Runs one demo, from the first message to the report.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use daemon::Shutdown;
use indicatif::ProgressBar;
use protocol::body::TopicConfig;
use protocol::{perm, topic};
use trireme_client::ClientError;

use crate::cluster::{LocalCluster, POLL_INTERVAL};
use crate::format;
use crate::layout::{CLUSTER_NAME, Topology};
use crate::screen::Screen;

use super::failover::DemoFailover;
use super::load::{DemoLoad, TOPIC};
use super::report;

/// Queues of the topic.
const QUEUES: i32 = 8;
/// The dedup window of the topic: longer than a send with all its attempts.
const DEDUP_SECONDS: u32 = 60;
/// How long the topic may take to be created and routed.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long without progress, missing messages count as lost.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval of progress lines without a terminal.
const PRINT_INTERVAL: Duration = Duration::from_secs(1);

/// The parameters of a demo.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DemoPlan {
    pub(crate) messages: u64,
    /// Bytes of a body.
    pub(crate) size: usize,
    /// Concurrent sends.
    pub(crate) in_flight: usize,
    /// Distinguishes this run's bodies from those of other runs on the same store.
    pub(crate) run_id: u64,
}

impl DemoPlan {
    pub(crate) fn new(messages: u64, size: usize, in_flight: usize) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { messages, size, in_flight, run_id: u64::try_from(since.as_micros()).unwrap_or(0) }
    }
}

/// Runs the demo; an error if anything acknowledged was lost, or if it could not be finished.
pub(crate) async fn run(
    cluster: &mut LocalCluster,
    screen: &Screen,
    plan: DemoPlan,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    create_topic(cluster).await?;
    screen.print(&format!(
        "Sending {} messages of {} bytes to topic {TOPIC}, {} at a time, and consuming them:",
        format::count(plan.messages),
        plan.size,
        plan.in_flight
    ));
    let mut load = DemoLoad::start(cluster.client_config.clone(), plan).await?;
    let mut failover = (cluster.layout.topology == Topology::Group).then(DemoFailover::new);
    let mut progress = ProgressDisplay::new(screen, plan.messages);
    let outcome = tokio::select! {
        () = shutdown.requested() => Err(anyhow::anyhow!("interrupted")),
        outcome = run_to_completion(cluster, screen, &mut load, &mut failover, &mut progress) => outcome,
    };
    progress.clear();
    let (ledger, failure) = (load.ledger.clone(), load.failure());
    load.stop().await;
    let failover_report = outcome?;
    let summary = ledger.summary();
    screen.print(&format!("\n{}\n", report::summary_table(&summary)));
    if let Some(failure) = failure {
        screen.print(&format!("first failed send: {failure}"));
    }
    if let (Some(failover_report), Some(killed_at)) =
        (failover_report, failover.as_ref().and_then(DemoFailover::killed_at))
    {
        screen.print(&format!(
            "{}\n{failover_report}",
            report::describe_gap(killed_at, ledger.ack_gap(killed_at))
        ));
    }
    let sentence = report::check_summary(&summary).map_err(anyhow::Error::msg)?;
    screen.print(&sentence);
    Ok(())
}

/// Runs until everything is sent, everything acknowledged is consumed, and a killed replica has caught up.
async fn run_to_completion(
    cluster: &mut LocalCluster,
    screen: &Screen,
    load: &mut DemoLoad,
    failover: &mut Option<DemoFailover>,
    progress: &mut ProgressDisplay<'_>,
) -> anyhow::Result<Option<String>> {
    let mut last_progress = (0, Instant::now());
    loop {
        let (acked, consumed) = (load.ledger.acked(), load.ledger.consumed());
        progress.show(acked, consumed);
        if let Some(exited) = cluster.take_exits().first() {
            bail!("{exited}");
        }
        if let Some(failover) = failover {
            failover.advance(cluster, screen, load.clock, (acked, progress.messages)).await?;
        }
        let has_finished_sending = load.has_finished_sending();
        if has_finished_sending && load.ledger.is_all_consumed() {
            break;
        }
        if last_progress.0 != acked + consumed {
            last_progress = (acked + consumed, Instant::now());
        } else if has_finished_sending && last_progress.1.elapsed() > STALL_TIMEOUT {
            // The table shows what is missing.
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    progress.show(load.ledger.acked(), load.ledger.consumed());
    match failover {
        Some(failover) => failover.finish(cluster, screen).await.map(Some),
        None => Ok(None),
    }
}

/// Creates the topic, and waits until the name server has a route to it.
async fn create_topic(cluster: &LocalCluster) -> anyhow::Result<()> {
    let mut config = TopicConfig::new(TOPIC, QUEUES, QUEUES, perm::READ | perm::WRITE);
    config.attributes.insert(topic::DEDUP_WINDOW.to_owned(), DEDUP_SECONDS.to_string());
    let admin = cluster.admin();
    let start = Instant::now();
    loop {
        let created: Result<_, ClientError> = async {
            admin.create_topic(CLUSTER_NAME, &config).await?;
            admin.topic_route(TOPIC).await
        }
        .await;
        match created {
            Ok(_) => return Ok(()),
            Err(error) if start.elapsed() > TOPIC_TIMEOUT => {
                return Err(error).context("creating the topic of the demo");
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Two progress bars on a terminal, otherwise a line per second.
#[derive(Debug)]
struct ProgressDisplay<'a> {
    screen: &'a Screen,
    messages: u64,
    sent: ProgressBar,
    consumed: ProgressBar,
    started: Instant,
    last_printed: Instant,
}

impl<'a> ProgressDisplay<'a> {
    fn new(screen: &'a Screen, messages: u64) -> Self {
        let (sent, consumed) = (screen.bar("sent", messages), screen.bar("consumed", messages));
        Self { screen, messages, sent, consumed, started: Instant::now(), last_printed: Instant::now() }
    }

    fn show(&mut self, acked: u64, consumed: u64) {
        let micros = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        for (bar, number) in [(&self.sent, acked), (&self.consumed, consumed)] {
            bar.set_message(format!("{}/s", format::count(format::per_second(number, micros))));
            bar.set_position(number);
        }
        if !self.screen.is_terminal() && self.last_printed.elapsed() >= PRINT_INTERVAL {
            self.last_printed = Instant::now();
            let [acked, consumed] = [acked, consumed].map(format::count);
            self.screen.print(&format!("  sent {acked}, consumed {consumed}"));
        }
    }

    fn clear(&self) {
        self.sent.finish_and_clear();
        self.consumed.finish_and_clear();
    }
}

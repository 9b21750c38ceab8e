//! `mqload failover`: how long clients wait when a leader dies, hands over or loses its disk, and whether anything acknowledged is lost.
//!
//! It starts three replicas and a name server as processes, puts them under the load of this project's client, and kills leaders or makes
//! them hand over, one after the other. It measures what a client sees. At the end it reads the topic: whether every acknowledged message is
//! there, and whether a send that the client repeated was stored twice.

mod disk_hang;
mod load;
mod verify;

use std::time::{Duration, Instant};

use anyhow::ensure;
use hdrhistogram::Histogram;
use protocol::body::TopicConfig;
use protocol::{perm, topic};
use trireme_client::{Admin, Client, ClientConfig, Producer, ProducerConfig};

use crate::cluster::{ClusterOptions, LocalCluster};
use disk_hang::DiskHang;
use load::BackgroundLoad;
use verify::Verification;

/// Sends that begin right after the leader is gone: the first of them that is acknowledged ends the gap.
const PROBES: usize = 4;
/// A failover that takes longer has failed.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long the silence around a hand-over is watched.
const TRANSFER_WATCH_TIME: Duration = Duration::from_millis(350);

/// A replica whose disk has hung does not receive the lead at once. Two of them would leave a leader no other choice.
const HEALTH_RECOVERY_DELAY: Duration = Duration::from_secs(2);

/// What to do.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Options {
    /// Number of times to kill the leader with SIGKILL and restart it.
    #[arg(long, default_value_t = 25)]
    kills: u32,
    /// Number of graceful leadership transfers.
    #[arg(long, default_value_t = 25)]
    hand_overs: u32,
    /// Number of times to hang the leader's syncs, and also its syncs and writes. Requires strace and ptrace permission.
    #[arg(long, default_value_t = 0)]
    hanging_disks: u32,
    /// Milliseconds under load between two failovers, so that each finds a busy group.
    #[arg(long, default_value_t = 700)]
    between_ms: u64,
    /// Number of in-flight sends.
    #[arg(long, default_value_t = 128)]
    in_flight: usize,
    /// Set the topic's dedup.window, in seconds, and fail if a message is stored twice.
    #[arg(long)]
    dedup_window: Option<u32>,
    /// Minimum number of messages: the pauses between kills grow until that many are acknowledged.
    #[arg(long, default_value_t = 0)]
    messages: u64,
    /// Message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// Runs the benchmark and prints the results.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let mut cluster = LocalCluster::start(&options.cluster).await?;
    if let Some(seconds) = options.dedup_window {
        create_topic(&cluster, seconds).await?;
    }
    let load = BackgroundLoad::start(
        &cluster.namesrv,
        options.in_flight,
        options.size,
        options.dedup_window.is_some(),
    )
    .await?;
    let between = Duration::from_millis(options.between_ms);
    let (mut killed, mut transfers) = (Histogram::<u64>::new(3)?, Histogram::<u64>::new(3)?);
    for _ in 0..options.hand_overs {
        tokio::time::sleep(between).await;
        transfers.record(measure_transfer(&cluster, &load).await?.as_micros() as u64)?;
    }
    let mut hung = Vec::new();
    for (name, hang_kind) in [("syncs", DiskHang::Syncs), ("writes", DiskHang::Writes)] {
        let (mut replaced, mut ack_gaps) = (Histogram::<u64>::new(3)?, Histogram::<u64>::new(3)?);
        for _ in 0..options.hanging_disks {
            tokio::time::sleep(between.max(HEALTH_RECOVERY_DELAY)).await;
            let (until_replaced, longest_gap) = disk_hang::hang(&cluster, hang_kind).await?;
            replaced.record(until_replaced.as_micros() as u64)?;
            ack_gaps.record(longest_gap.as_micros() as u64)?;
        }
        hung.extend([
            (format!("{name} hang, new leader"), replaced),
            (format!("{name} hang, silence"), ack_gaps),
        ]);
    }
    for nth in 1..=options.kills {
        tokio::time::sleep(between).await;
        load.await_acknowledged(options.messages * u64::from(nth) / u64::from(options.kills)).await?;
        killed.record(measure_kill(&mut cluster).await?.as_micros() as u64)?;
        cluster.restart_and_wait().await?;
    }
    load.await_acknowledged(options.messages).await?;
    let acked = load.stop().await?;
    cluster.leader().await?;
    let Verification { lost, stored_twice } = verify::read(&cluster, &acked).await?;
    cluster.stop().await;
    print("kill to first ack", &killed);
    print("hand-over, longest silence", &transfers);
    hung.iter().filter(|(_, gaps)| !gaps.is_empty()).for_each(|(name, gaps)| print(name, gaps));
    println!("acknowledged {}  lost {lost}  stored twice {stored_twice}", acked.len());
    ensure!(lost == 0, "acknowledged messages are missing");
    ensure!(stored_twice == 0 || options.dedup_window.is_none(), "the dedup window let duplicates through");
    Ok(())
}

/// Creates the topic with a dedup window, which a new group takes as soon as it has agreed on its version.
async fn create_topic(cluster: &LocalCluster, seconds: u32) -> anyhow::Result<()> {
    let mut config = TopicConfig::new(load::TOPIC, 4, 4, perm::READ | perm::WRITE);
    config.attributes.insert(topic::DEDUP_WINDOW.to_owned(), seconds.to_string());
    let (admin, deadline) = (Admin::new(cluster.client()), Instant::now() + WAIT_MAX);
    loop {
        let leader = cluster.address(cluster.leader().await?)?;
        match admin.create_topic_at(&leader.to_string(), &config).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(100)).await,
            made => return Ok(made?),
        }
    }
}

fn print(name: &str, gaps: &Histogram<u64>) {
    let ms = |micros: u64| micros as f64 / 1000.0;
    println!(
        "{name:<27} {:>4} times  p50 {:>7.1} ms  p90 {:>7.1} ms  p99 {:>7.1} ms  max {:>7.1} ms",
        gaps.len(),
        ms(gaps.value_at_quantile(0.5)),
        ms(gaps.value_at_quantile(0.9)),
        ms(gaps.value_at_quantile(0.99)),
        ms(gaps.max()),
    );
}

/// From SIGKILL to the first acknowledgement of a send that began after it.
async fn measure_kill(cluster: &mut LocalCluster) -> anyhow::Result<Duration> {
    let leader = cluster.leader().await?;
    let client = Client::start(ClientConfig::new(&cluster.namesrv))?;
    let producer = Producer::start(&client, ProducerConfig::new("FAILOVER_PROBE"))?;
    // Connected and with a route, as an application is when its leader dies.
    load::connect(&producer).await?;
    let started = Instant::now();
    cluster.kill(leader)?;
    let (sender, mut acked) = tokio::sync::mpsc::channel(PROBES);
    let producer = std::sync::Arc::new(producer);
    for _ in 0..PROBES {
        let (producer, sender) = (producer.clone(), sender.clone());
        tokio::spawn(async move {
            while started.elapsed() < WAIT_MAX {
                if producer.send(load::message("FAILOVER", u32::MAX, 0, 16)).await.is_ok() {
                    let _ = sender.send(started.elapsed()).await;
                    return;
                }
            }
        });
    }
    drop(sender);
    let gap = acked.recv().await;
    while acked.recv().await.is_some() {}
    client.stop().await;
    // A process with a large store may need longer to end than the others to go on.
    cluster.kill_and_wait(leader).await?;
    gap.ok_or_else(|| anyhow::anyhow!("nothing was acknowledged for {WAIT_MAX:?} after a kill"))
}

/// The longest time without an acknowledgement around a hand-over.
async fn measure_transfer(cluster: &LocalCluster, load: &BackgroundLoad) -> anyhow::Result<Duration> {
    let leader = cluster.leader().await?;
    load.reset_longest_gap();
    cluster.transfer_leader(leader).await?;
    tokio::time::sleep(TRANSFER_WATCH_TIME).await;
    Ok(load.longest_gap())
}

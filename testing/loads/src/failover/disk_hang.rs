//! A leader whose disk hangs. `strace` holds its system calls, so that no special file system is needed.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::gap_tracker::AckGapTracker;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;
use trireme_client::{Client, ClientConfig, Producer, ProducerConfig};

use super::{WAIT_MAX, load};
use crate::cluster::LocalCluster;

/// The interval of the sends that show whether the group serves. None waits for the one before it, which may hang with the disk.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// How long the disk goes on hanging when another replica leads.
const EXTRA_HANG_TIME: Duration = Duration::from_secs(1);

/// What hangs.
#[derive(Debug, Clone, Copy)]
pub(super) enum DiskHang {
    /// The page cache takes writes, and the disk takes none of them.
    Syncs,
    /// Writes wait as well, as on a frozen file system.
    Writes,
}

impl DiskHang {
    fn syscalls(self) -> &'static str {
        match self {
            Self::Syncs => "fdatasync,fsync,syncfs",
            Self::Writes => "fdatasync,fsync,syncfs,pwrite64,pwritev,pwritev2",
        }
    }
}

/// Lets the leader's disk hang. Returns the time until another replica leads, and the longest one without an acknowledgement.
pub(super) async fn hang(
    cluster: &LocalCluster,
    hang_kind: DiskHang,
) -> anyhow::Result<(Duration, Duration)> {
    let leader = cluster.leader().await?;
    let client = Client::start(ClientConfig::new(&cluster.namesrv))?;
    let producer = Arc::new(Producer::start(&client, ProducerConfig::new("FAILOVER_PROBE"))?);
    load::connect(&producer).await?;
    let calls = hang_kind.syscalls();
    let mut strace = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "-p", &cluster.pids()[leader].to_string()])
        .args([format!("--trace={calls}"), format!("--inject={calls}:delay_enter={}", WAIT_MAX.as_micros())])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("starting strace")?;
    let mut stderr = BufReader::new(strace.stderr.take().context("it was asked for")?).lines();
    let first = stderr.next_line().await?.unwrap_or_default();
    ensure!(first.contains("attached"), "{first}");
    let (started, gaps) = (Instant::now(), Arc::new(AckGapTracker::default()));
    let record_ack = move |gaps: &AckGapTracker| gaps.record_ack(started.elapsed().as_micros() as u64);
    let (mut probes, mut replaced) = (JoinSet::new(), None);
    while replaced.is_none_or(|after| started.elapsed() < after + EXTRA_HANG_TIME) {
        ensure!(started.elapsed() < WAIT_MAX, "a replica whose disk hangs still leads after {WAIT_MAX:?}");
        let (producer, gaps) = (Arc::clone(&producer), Arc::clone(&gaps));
        probes.spawn(async move {
            if producer.send(load::message(load::TOPIC, u32::MAX, 0, 16)).await.is_ok() {
                record_ack(&gaps);
            }
        });
        tokio::time::sleep(PROBE_INTERVAL).await;
        if replaced.is_none() && cluster.is_led_by_other_than(leader).await {
            replaced = Some(started.elapsed());
        }
    }
    record_ack(&gaps);
    let longest_gap = Duration::from_micros(gaps.longest());
    strace.kill().await?;
    probes.join_all().await;
    client.stop().await;
    Ok((replaced.unwrap_or_default(), longest_gap))
}

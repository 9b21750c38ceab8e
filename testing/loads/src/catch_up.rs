//! `mqload catch-up`: how fast a restarted follower catches up, and what that costs the producers meanwhile.
//!
//! It starts three replicas and a name server. A follower is killed, producers send so many bytes to the leader, and then one steady load
//! runs through three phases that are counted apart: before the follower is back, while it catches up, and afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::cpu;
use hdrhistogram::Histogram;
use tokio::task::JoinHandle;

use crate::cluster::{ClusterOptions, LocalCluster};
use crate::load::{self, LoadPhase, SendOptions, WorkerStats};

/// The phases in which the steady load is counted.
const PHASES: [&str; 3] = ["before", "meanwhile", "after"];
const FINISHED: usize = PHASES.len();
/// Time between two requests for the follower's position.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a follower may take.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// What to do.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Options {
    /// MiB that the follower misses.
    #[arg(long, default_value_t = 1536)]
    mib: u64,
    /// Number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Connections of the steady load.
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Sends in flight on each connection.
    #[arg(long, default_value_t = 1)]
    in_flight: usize,
    /// Message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Seconds to measure before the follower restarts, and again after it has caught up.
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    #[command(flatten)]
    cluster: ClusterOptions,
}

impl Options {
    fn load(&self, connections: usize, in_flight: usize, seconds: u64) -> SendOptions {
        let (size, topic) = (self.size, "CATCH_UP".to_owned());
        SendOptions {
            connections,
            in_flight,
            size,
            warmup: 0,
            seconds,
            transactions: false,
            tls: false,
            topic,
        }
    }
}

/// Runs the benchmark and prints the results.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let mut cluster = LocalCluster::start(&options.cluster).await?;
    for round in 1..=options.rounds {
        let leader = cluster.leader().await?;
        let follower = (leader + 1) % 3;
        cluster.kill_and_wait(follower).await?;
        fill(&cluster, leader, options).await?;
        let result = catch_up(&mut cluster, leader, follower, options).await?;
        result.print(round);
    }
    cluster.stop().await;
    Ok(())
}

/// Sends until the leader's log has grown by `--mib`.
async fn fill(cluster: &LocalCluster, leader: usize, options: &Options) -> anyhow::Result<()> {
    let end = position(cluster, leader).await? + (options.mib << 20);
    while position(cluster, leader).await? < end {
        load::run(cluster.address(leader)?, &[], &options.load(16, 16, 1)).await?;
    }
    Ok(())
}

async fn position(cluster: &LocalCluster, number: usize) -> anyhow::Result<u64> {
    let status = cluster.status(number).await.context("a replica does not answer")?;
    Ok(u64::try_from(status.applied_position)?)
}

/// The results of one round.
struct CatchUpResult {
    bytes: u64,
    /// From the start of the process until it had every entry that the leader had at that time.
    elapsed: Duration,
    /// The same without the time until the first byte.
    streamed: Duration,
    counts: Vec<WorkerStats>,
    times: [Duration; 3],
    cpu: [Duration; 3],
}

impl CatchUpResult {
    fn print(&self, round: u32) {
        let rate = |time: Duration| self.bytes as f64 / 1e6 / time.as_secs_f64();
        println!(
            "round {round}: {:.0} MB in {:.2} s, {:.0} MB/s; {:.0} MB/s once it had begun",
            self.bytes as f64 / 1e6,
            self.elapsed.as_secs_f64(),
            rate(self.elapsed),
            rate(self.streamed),
        );
        for (phase, name) in PHASES.iter().enumerate() {
            let (worker, time) = (&self.counts[phase], self.times[phase].as_secs_f64());
            println!(
                "  {name:<9} {time:>5.1} s  {:>7.0} msg/s  p50 {:>6} us  p99 {:>6} us  p99.9 {:>6} us  max {:>7} us  refused {}  CPU of the replicas {:.2} cores",
                worker.messages as f64 / time,
                worker.latency.value_at_quantile(0.50),
                worker.latency.value_at_quantile(0.99),
                worker.latency.value_at_quantile(0.999),
                worker.latency.max(),
                worker.refused,
                self.cpu[phase].as_secs_f64() / time,
            );
        }
    }
}

/// One steady load, counted in phases.
struct SteadyLoad {
    phase: Arc<AtomicUsize>,
    workers: Vec<JoinHandle<anyhow::Result<Vec<WorkerStats>>>>,
}

impl SteadyLoad {
    async fn start(cluster: &LocalCluster, leader: usize, options: &Options) -> anyhow::Result<Self> {
        let load = options.load(options.connections, options.in_flight, 0);
        let phase = Arc::new(AtomicUsize::new(usize::MAX));
        let mut workers = Vec::new();
        for number in 0..load.connections {
            let stream = load::connect(cluster.address(leader)?, load.tls).await?;
            let current_phase = phase.clone();
            let phase_now = move |_| match current_phase.load(Ordering::Relaxed) {
                FINISHED => LoadPhase::Finished,
                usize::MAX => LoadPhase::Unmeasured,
                phase => LoadPhase::Measured(phase),
            };
            workers.push(tokio::spawn(load::run_worker(
                stream,
                load.clone(),
                number,
                PHASES.len(),
                phase_now,
            )));
        }
        Ok(Self { phase, workers })
    }

    fn enter(&self, phase: usize) {
        self.phase.store(phase, Ordering::Relaxed);
    }

    async fn stop(self) -> anyhow::Result<Vec<WorkerStats>> {
        self.enter(FINISHED);
        let mut sums = Vec::new();
        for _ in PHASES {
            sums.push(WorkerStats { latency: Histogram::new(3)?, messages: 0, refused: 0 });
        }
        for worker in self.workers {
            for (sum, worker) in sums.iter_mut().zip(worker.await??) {
                sum.latency.add(&worker.latency)?;
                sum.messages += worker.messages;
                sum.refused += worker.refused;
            }
        }
        Ok(sums)
    }
}

async fn catch_up(
    cluster: &mut LocalCluster,
    leader: usize,
    follower: usize,
    options: &Options,
) -> anyhow::Result<CatchUpResult> {
    let measure_time = Duration::from_secs(options.seconds);
    let steady = SteadyLoad::start(cluster, leader, options).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut times = [Duration::ZERO; 3];
    let mut cpu_used = [Duration::ZERO; 3];

    let others = cluster.pids();
    let cpu_before = cpu::used(&others)?;
    steady.enter(0);
    tokio::time::sleep(measure_time).await;
    cpu_used[0] = cpu::used(&others)?.saturating_sub(cpu_before);
    times[0] = measure_time;

    steady.enter(1);
    let started = Instant::now();
    let end = position(cluster, leader).await?;
    cluster.restart_killed()?;
    let all = cluster.pids();
    let cpu_before = cpu::used(&others)?;
    let (start, first) = wait_for(cluster, follower, |at, seen| at > seen).await?;
    wait_for(cluster, follower, |at, _| at >= end).await?;
    let done = Instant::now();
    cpu_used[1] = cpu::used(&all)?.saturating_sub(cpu_before);
    times[1] = done - started;

    // The follower has caught up: what it still lacks is the current load.
    steady.enter(usize::MAX);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let cpu_before = cpu::used(&all)?;
    steady.enter(2);
    tokio::time::sleep(measure_time).await;
    cpu_used[2] = cpu::used(&all)?.saturating_sub(cpu_before);
    times[2] = measure_time;

    let counts = steady.stop().await?;
    let bytes = end.saturating_sub(start);
    Ok(CatchUpResult { bytes, elapsed: done - started, streamed: done - first, counts, times, cpu: cpu_used })
}

/// Waits until a replica's applied position meets a condition. Returns the first position that it reported, and when it
/// last did not meet the condition.
async fn wait_for(
    cluster: &LocalCluster,
    number: usize,
    is_reached: impl Fn(u64, u64) -> bool,
) -> anyhow::Result<(u64, Instant)> {
    let deadline = Instant::now() + WAIT_MAX;
    let mut first_seen = None;
    let mut last = Instant::now();
    loop {
        if let Ok(at) = position(cluster, number).await {
            let first = *first_seen.get_or_insert(at);
            if is_reached(at, first) {
                return Ok((first, last));
            }
        }
        last = Instant::now();
        ensure!(last < deadline, "the follower did not catch up within {WAIT_MAX:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

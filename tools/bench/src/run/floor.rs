//! `mqbench floor`: the lowest latency that this machine's disk and network stack allow for three synced replicas.
//!
//! It sends the requests of `mqbench run`, on the same schedule, to processes that only forward, sync and
//! acknowledge bytes ([`crate::bare`]).

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use bytes::Buf;
use clap::value_parser;
use net::Network;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::Notify;

use super::connection::Connection;
use super::counters::Counters;
use super::load::DRAIN_TIMEOUT_US;
use super::observer::Observer;
use super::pacer::Pacer;
use super::processes::ProcessMonitor;
use super::schedule::Schedule;
use super::stamp::MessageStamp;
use super::template::{RequestShape, SendTemplate};
use super::threads::LoadThreads;
use super::timeline::Timeline;
use crate::gap_tracker::AckGapTracker;
use crate::results::{Latency, RunResults, describe};

/// Bounds memory when the disk cannot sustain the rate.
const IN_FLIGHT: usize = 4096;

/// What to send.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Options {
    /// A directory on the disk to measure. Each process writes 16 MiB there, and leaves nothing behind.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Messages per second.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Measurement time, in seconds.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=10_000_000))]
    seconds: u64,
    /// Warm-up time, in seconds.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(..=1_000_000))]
    warmup: u64,
    /// Message body size, in bytes.
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(..=128 << 10))]
    size: u64,
    /// Write the results into this file, for `mqbench report`.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// Starts the processes, runs the load, and prints the results.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let (first, first_address) = start(&options.directory, &[]).await?;
    let (second, second_address) = start(&options.directory, &[]).await?;
    let (leader, address) = start(&options.directory, &[first_address, second_address]).await?;
    let pids: Vec<u32> = [&leader, &first, &second].into_iter().filter_map(Child::id).collect();
    let results = measure(options, address, &pids).await?;
    print!("{}", describe(&results));
    if let Some(file) = &options.json {
        results.write(file)?;
    }
    ensure!(results.counts.lost_connections == 0, "a helper process exited during the run");
    Ok(())
}

/// Starts one process, and returns its address.
async fn start(directory: &Path, followers: &[String]) -> anyhow::Result<(Child, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    // The packaged multi-call binary selects its program by `argv[0]`.
    command.arg0("mqbench").args(["bare", "--directory"]).arg(directory);
    command.args(followers.iter().map(|address| format!("--follower={address}")));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = child.stdout.take().context("the process has no standard output")?;
    let address = BufReader::new(output).lines().next_line().await?;
    Ok((child, address.context("a helper process failed to start")?))
}

async fn measure(options: &Options, leader: String, pids: &[u32]) -> anyhow::Result<RunResults> {
    let (mut processes, mut own) =
        (ProcessMonitor::watch(pids)?, ProcessMonitor::watch(&[std::process::id()])?);
    let shape = RequestShape { size: options.size.try_into()?, batch: 1, ..RequestShape::default() };
    let template = SendTemplate::new("BENCH_RUN", &shape)?;
    let threads = LoadThreads::start(1)?;
    let (_, thread) = threads.for_connection(0);
    let open = |address: String| thread.spawn(async move { Connection::open(&Network::Tcp, address).await });
    let producer = open(leader.clone()).await??;
    let consumer = open(leader).await??;

    let timeline = Arc::new(Timeline::new(Instant::now(), options.warmup, options.seconds));
    let (schedule, mut pacer) = (Schedule::paced(0.0, 1e6 / options.rate as f64), Pacer::default());
    let (counters, ack_gaps) =
        (Arc::<Mutex<Counters>>::default(), Arc::new(AckGapTracker::starting_at(timeline.start())));
    let clients = Clients {
        wakeup: pacer.add(&schedule),
        schedule,
        unacknowledged: InFlightMessages::new(template.bytes()),
        undelivered: InFlightMessages::new(template.bytes()),
        template,
        timeline: Arc::clone(&timeline),
        counters: Arc::clone(&counters),
        ack_gaps: Arc::clone(&ack_gaps),
    };
    let pacing = thread.spawn(pacer.run(Arc::clone(&timeline)));
    let sending = [thread.spawn(clients.run(producer, consumer))];
    let (has_consumers, shows_progress) = (true, false);
    let mut observer = Observer::new(timeline, vec![counters], has_consumers, shows_progress);
    observer.observe(&sending, 0, &mut [&mut processes, &mut own]).await;

    let settings = [
        ("producers", 1),
        ("consumers", 1),
        ("in_flight", IN_FLIGHT as u64),
        ("size", options.size),
        ("rate", options.rate),
    ];
    Ok(RunResults {
        settings: settings.map(|(name, value)| (name.to_owned(), value.into())).into(),
        longest_silence_us: ack_gaps.longest(),
        late: Some(Latency(pacing.await??)),
        ..observer.into_results(processes, own)?
    })
}

/// The producer and the consumer.
struct Clients {
    schedule: Schedule,
    wakeup: Arc<Notify>,
    template: SendTemplate,
    unacknowledged: InFlightMessages,
    undelivered: InFlightMessages,
    timeline: Arc<Timeline>,
    counters: Arc<Mutex<Counters>>,
    ack_gaps: Arc<AckGapTracker>,
}

impl Clients {
    /// Returns the producer's connection, because closing it would stop the leader.
    async fn run(mut self, mut producer: Connection, mut consumer: Connection) -> Connection {
        let is_lost = self.serve(&mut producer, &mut consumer).await.is_err();
        let (timeline, mut counters) = (&self.timeline, self.counters.lock());
        counters.counts.lost_connections += u64::from(is_lost);
        counters.count_outstanding(timeline, self.unacknowledged.due.iter().copied(), &self.schedule, 1);
        producer
    }

    async fn serve(&mut self, producer: &mut Connection, consumer: &mut Connection) -> std::io::Result<()> {
        let end = self.timeline.end();
        let until = self.timeline.instant(end + DRAIN_TIMEOUT_US);
        loop {
            let now = self.timeline.now();
            self.count(now, producer, consumer);
            while self.undelivered.due.len() < IN_FLIGHT
                && let Some(due) = self.schedule.take_due(now, end)
            {
                self.template.write(
                    0,
                    0,
                    MessageStamp { run: 0, producer: 0, due, sequence: 0 },
                    &mut producer.out,
                );
                self.unacknowledged.due.push_back(due);
                self.undelivered.due.push_back(due);
            }
            let is_idle = self.unacknowledged.due.is_empty() && self.undelivered.due.is_empty();
            if now >= end + DRAIN_TIMEOUT_US || (is_idle && self.schedule.is_over(now, end)) {
                return Ok(());
            }
            tokio::select! {
                biased;
                event = consumer.next_event(until) => { event?; }
                event = producer.next_event(until) => { event?; }
                () = self.wakeup.notified() => {}
            }
        }
    }

    fn count(&mut self, now: u64, producer: &mut Connection, consumer: &mut Connection) {
        let mut counters = self.counters.lock();
        while let Ok(committed) = producer.input.try_get_u64() {
            self.unacknowledged.arrived_bytes = committed;
            self.ack_gaps.record_ack(now);
        }
        while let Some(due) = self.unacknowledged.take_arrived() {
            counters.acknowledged += 1;
            if self.timeline.is_measured(due) {
                counters.counts.sent += 1;
                counters.send.saturating_record(now - due);
            }
        }
        self.undelivered.arrived_bytes += consumer.input.len() as u64;
        consumer.input.clear();
        while let Some(due) = self.undelivered.take_arrived() {
            counters.received += 1;
            if self.timeline.is_measured(due) {
                counters.counts.received += 1;
                counters.end_to_end.saturating_record(now - due);
            }
        }
    }
}

/// Tracks fixed-size messages in a byte stream.
struct InFlightMessages {
    /// Each message's scheduled send time in microseconds, oldest first.
    due: VecDeque<u64>,
    message_bytes: u64,
    arrived_bytes: u64,
    taken_bytes: u64,
}

impl InFlightMessages {
    fn new(message_bytes: usize) -> Self {
        Self { due: VecDeque::new(), message_bytes: message_bytes as u64, arrived_bytes: 0, taken_bytes: 0 }
    }

    /// Takes the oldest message, if its last byte has arrived.
    fn take_arrived(&mut self) -> Option<u64> {
        if self.arrived_bytes < self.taken_bytes + self.message_bytes {
            return None;
        }
        self.taken_bytes += self.message_bytes;
        self.due.pop_front()
    }
}

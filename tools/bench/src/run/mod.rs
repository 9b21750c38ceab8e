//! `mqbench run`: produces and consumes on any RocketMQ-compatible cluster, at a fixed rate or as fast as possible.
//!
//! [`options`] is the command line. [`producer`] and [`consumer`] work with raw frames, so that they use less CPU than
//! the broker. They update [`counters`], which [`observer`] collects every second. [`crate::results`] has the outcome.

mod cluster_admin;
mod connection;
mod consumer;
mod counters;
pub(crate) mod floor;
mod load;
mod observer;
mod options;
mod pacer;
mod processes;
mod producer;
mod schedule;
mod stamp;
mod template;
mod threads;
mod timeline;

use std::io::{IsTerminal as _, Write as _};
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use auth::Credentials;
use net::{Network, Tls};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use trireme_client::ClientConfig;

use crate::gap_tracker::AckGapTracker;
use crate::results::{Latency, RunResults, describe, new_histogram, page};
use cluster_admin::{Broker, ClusterAdmin};
use connection::Connection;
use consumer::{Consumer, MessageSource};
use counters::Counters;
use load::{LoadContext, TargetBroker, WorkerContext};
use observer::Observer;
pub(crate) use options::{EXAMPLES, Options};
pub use pacer::Pacer;
use processes::ProcessMonitor;
use producer::Producer;
pub use schedule::Schedule;
use template::SendTemplate;
use threads::LoadThreads;
pub use timeline::Timeline;

/// Runs the load, prints the results, and writes the requested files.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let credentials = options.credentials()?;
    let config =
        ClientConfig { tls: options.tls(), credentials: credentials.clone(), ..ClientConfig::default() };
    let brokers = Arc::new(ClusterAdmin::new(options.discovery()?, config)?);
    let results = measure(options, credentials, &brokers).await;
    for left in brokers.clean_up(options.keep_topics).await {
        // Standard error may be closed; the results matter more.
        let _ = writeln!(std::io::stderr(), "failed to remove {left}");
    }
    // Fail only after the clean-up, so that a failed run also removes its topics.
    let results = results?;
    print!("{}", describe(&results));
    if let Some(file) = &options.json {
        results.write(file)?;
    }
    if let Some(file) = &options.html {
        let html = page(&[("run".to_owned(), results.clone())]);
        std::fs::write(file, html).with_context(|| format!("writing {}", file.display()))?;
    }
    ensure!(results.counts.sent > 0, "no message was acknowledged");
    Ok(())
}

async fn measure(
    options: &Options,
    credentials: Option<Credentials>,
    brokers: &Arc<ClusterAdmin>,
) -> anyhow::Result<RunResults> {
    let mut processes = ProcessMonitor::watch(&options.pid)?;
    let mut own = ProcessMonitor::watch(&[std::process::id()])?;
    let load = Arc::new(build_load(options, credentials, brokers)?);
    let found = brokers.prepare(&load.topics, options.queues).await?;
    let group = format!("BENCH_RUN_{:08X}", load.run);
    if options.consumers > 0 {
        brokers.create_group(&group, &load.topics, &found).await?;
    }

    let threads = LoadThreads::start(options.threads)?;
    let (producers, consumers) = (spread(options.producers, &found), spread(options.consumers, &found));
    // Connect before the clock starts, so that connection setup is not measured.
    let mut connections = connect(&threads, &load, &found, producers.iter().chain(&consumers)).await?;
    let timeline = Arc::new(Timeline::new(Instant::now(), options.warmup, options.seconds));
    let target =
        |broker| Arc::new(TargetBroker { broker, ack_gaps: AckGapTracker::starting_at(timeline.start()) });
    let targets: Vec<_> = found.into_iter().map(target).collect();
    let thread_counters: Vec<Arc<Mutex<Counters>>> = (0..options.threads).map(|_| Arc::default()).collect();
    let ctx = |thread: usize, broker: usize| WorkerContext {
        load: Arc::clone(&load),
        target: Arc::clone(&targets[broker]),
        timeline: Arc::clone(&timeline),
        counters: Arc::clone(&thread_counters[thread]),
    };
    for (assignment, connection) in consumers.iter().zip(connections.split_off(producers.len())) {
        let (thread, handle) = threads.for_connection(assignment.number);
        let sources = sources(options.pop, assignment, &targets[assignment.broker].broker);
        let consumer =
            Consumer::new(ctx(thread, assignment.broker), group.clone(), options.receive_batch, sources);
        handle.spawn(consumer.run(connection));
    }
    let mut pacers: Vec<Pacer> = (0..options.threads).map(|_| Pacer::default()).collect();
    let mut sending = Vec::new();
    for (assignment, connection) in producers.iter().zip(connections) {
        let (thread, handle) = threads.for_connection(assignment.number);
        let schedule = schedule(options.rate, load.shape.batch, targets.len(), producers.len(), assignment);
        let rotation = assignment.nth * targets[assignment.broker].broker.queues.len() / assignment.total;
        let number = assignment.number as u16;
        let ctx = ctx(thread, assignment.broker);
        let producer = Producer::new(ctx, number, rotation, options.in_flight, schedule, &mut pacers[thread]);
        sending.push(handle.spawn(producer.run(connection)));
    }
    let spawn_pacer = |(thread, pacers): (usize, Pacer)| {
        threads.for_connection(thread).1.spawn(pacers.run(Arc::clone(&timeline)))
    };
    let pacing: Vec<_> = pacers.into_iter().enumerate().map(spawn_pacer).collect();
    handle_ctrl_c(&timeline);

    let is_shown = options.progress || std::io::stderr().is_terminal();
    let mut observer = Observer::new(Arc::clone(&timeline), thread_counters, !consumers.is_empty(), is_shown);
    observer.observe(&sending, load.shape.delay_us(), &mut [&mut processes, &mut own]).await;
    for producer in sending {
        producer.await.context("a producer panicked")?;
    }
    // Also count a gap between acks that lasts until the end.
    targets.iter().for_each(|target| target.ack_gaps.record_ack(timeline.end()));
    let mut late = new_histogram();
    for pacers in pacing {
        late.add(pacers.await??)?;
    }

    let mut settings = options.settings()?;
    settings.insert("producers".to_owned(), producers.len().into());
    settings.insert("consumers".to_owned(), consumers.len().into());
    Ok(RunResults {
        settings,
        brokers: targets.iter().map(|target| target.broker.name.clone()).collect(),
        longest_silence_us: targets.iter().map(|target| target.ack_gaps.longest()).max().unwrap_or_default(),
        late: options.rate.is_some().then_some(Latency(late)),
        ..observer.into_results(processes, own)?
    })
}

fn build_load(
    options: &Options,
    credentials: Option<Credentials>,
    brokers: &Arc<ClusterAdmin>,
) -> anyhow::Result<LoadContext> {
    let (shape, topics) = (options.shape(), options.topic_names());
    let templates =
        topics.iter().map(|topic| SendTemplate::new(topic, &shape)).collect::<anyhow::Result<_>>()?;
    Ok(LoadContext {
        run: unix_micros() as u32 ^ std::process::id().rotate_left(16),
        shape,
        topics,
        templates,
        credentials,
        network: Network::Tcp.with_tls(Tls { client: options.tls(), server: None }, Tls::default()),
        brokers: Arc::clone(brokers),
    })
}

/// Assigns connection `number` to a broker, where it is the `nth` of `total` connections of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Assignment {
    number: usize,
    broker: usize,
    nth: usize,
    total: usize,
}

/// Spreads connections over the brokers. Unless `connections` is 0, each broker gets at least one.
fn spread(connections: u16, brokers: &[Broker]) -> Vec<Assignment> {
    let count = if connections == 0 { 0 } else { usize::from(connections).max(brokers.len()) };
    let assignment = |number| {
        let (broker, nth) = (number % brokers.len(), number / brokers.len());
        Assignment { number, broker, nth, total: (count - broker).div_ceil(brokers.len()) }
    };
    (0..count).map(assignment).collect()
}

/// Opens all connections at once, each on the thread that will use it.
async fn connect(
    threads: &LoadThreads,
    load: &Arc<LoadContext>,
    brokers: &[Broker],
    assignments: impl Iterator<Item = &Assignment>,
) -> anyhow::Result<Vec<Connection>> {
    let open = |assignment: &Assignment| {
        let (load, address) = (Arc::clone(load), brokers[assignment.broker].address.clone());
        threads
            .for_connection(assignment.number)
            .1
            .spawn(async move { Connection::open(&load.network, address).await })
    };
    let opening: Vec<JoinHandle<anyhow::Result<Connection>>> = assignments.map(open).collect();
    let mut connections = Vec::new();
    for connection in opening {
        connections.push(connection.await??);
    }
    Ok(connections)
}

/// One producer's schedule. The rate is split evenly among brokers, then among each broker's producers. Start times are
/// staggered.
fn schedule(
    rate: Option<u64>,
    batch: u32,
    brokers: usize,
    producers: usize,
    assignment: &Assignment,
) -> Schedule {
    let Some(rate) = rate else { return Schedule::unpaced() };
    let interval = 1e6 * f64::from(batch) * brokers as f64 * assignment.total as f64 / rate as f64;
    Schedule::paced(interval * assignment.number as f64 / producers as f64, interval)
}

/// The sources of one consumer. A queue is pulled by one consumer; a topic may be popped by several.
fn sources(is_pop: bool, assignment: &Assignment, broker: &Broker) -> Vec<MessageSource> {
    if !is_pop {
        let own = broker.queues.iter().skip(assignment.nth).step_by(assignment.total);
        return own
            .map(|queue| MessageSource::Pull { topic: queue.topic, queue: queue.id, offset: queue.offset })
            .collect();
    }
    let mut topics: Vec<usize> = broker.queues.iter().map(|queue| queue.topic).collect();
    topics.dedup();
    let pairs =
        (0..topics.len().max(assignment.total)).filter(|pair| pair % assignment.total == assignment.nth);
    pairs.map(|pair| MessageSource::Pop { topic: topics[pair % topics.len()] }).collect()
}

/// The first interrupt ends the measurement, which is then reported. The second one ends the process.
fn handle_ctrl_c(timeline: &Arc<Timeline>) {
    let timeline = Arc::clone(timeline);
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            timeline.end_now();
        }
        if tokio::signal::ctrl_c().await.is_ok() {
            std::process::exit(130);
        }
    });
}

fn unix_micros() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::cluster_admin::Queue;
    use super::*;

    fn broker(topics: usize, queues: u32) -> Broker {
        let queue = |topic| (0..queues).map(move |id| Queue { topic, id, offset: 0 });
        let queues = (0..topics).flat_map(queue).collect();
        Broker { name: String::new(), address: String::new(), queues }
    }

    #[test]
    fn every_broker_has_the_same_rate_whatever_the_number_of_producers() {
        let brokers = [broker(1, 1), broker(1, 1)];
        let assignments = spread(3, &brokers);
        let mut due = [0, 0];
        for assignment in &assignments {
            let mut schedule = schedule(Some(600), 1, brokers.len(), assignments.len(), assignment);
            while schedule.take_due(1_000_000, 1_000_000).is_some() {
                due[assignment.broker] += 1;
            }
        }
        assert_eq!(due, [300, 300]);
        assert_eq!((spread(1, &brokers).len(), spread(0, &brokers).len()), (2, 0));
    }

    #[test]
    fn each_queue_is_pulled_once_and_each_consumer_pops() {
        let broker = &broker(2, 3);
        for consumers in [1, 2, 5, 9] {
            let assignments = spread(consumers, std::slice::from_ref(broker));
            let all = |is_pop| assignments.iter().map(move |assignment| sources(is_pop, assignment, broker));
            let mut pulled: Vec<_> = all(false).flatten().map(|source| format!("{source:?}")).collect();
            pulled.sort();
            pulled.dedup();
            assert_eq!((pulled.len(), all(false).map(|sources| sources.len()).sum::<usize>()), (6, 6));
            assert!(all(true).all(|sources| !sources.is_empty()));
            assert!(all(true).map(|sources| sources.len()).sum::<usize>() >= 2);
        }
    }
}

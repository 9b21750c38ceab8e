//! `mqload lite`: what many lite topics cost.
//!
//! Each lite topic is a session with numbered messages and one subscriber. The run fails if a request is refused,
//! or if a message is missing, repeated, out of order or delivered to another client.

mod consumer;
mod cost;
mod link;
mod producers;
mod sessions;

use std::net::SocketAddr;
use std::time::Duration;

use bench::cpu;
use clap::value_parser;
use futures_util::future::try_join_all;

use consumer::Consumer;
use cost::PhaseCost;
use producers::{TopicKind, send};
use sessions::LiteSessions;

/// The run fails after this long without progress.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How often the lite and the ordinary load alternate, so that machine noise affects both.
const ALTERNATIONS: u32 = 4;

/// What to do.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Options {
    /// Number of lite topics.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=10_000_000))]
    topics: u32,
    /// Maximum number of lite topics of one consumer.
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u32).range(1..=2_000))]
    per_client: u32,
    /// Messages that each lite topic gets after its first one was consumed.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
    backlog: u32,
    /// Message body in bytes.
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u32).range(8..=1 << 20))]
    size: u32,
    /// Connections of the producers.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=1_000))]
    connections: u32,
    /// Sends in flight on each connection.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=1_000))]
    in_flight: u32,
    /// Broker address. The broker keeps the topics and the group of the run.
    #[arg(long)]
    broker: SocketAddr,
    /// ID of a process of that broker, whose CPU time and memory are measured; repeat for a group of replicas.
    #[arg(long)]
    pid: Vec<u32>,
}

/// Runs the benchmark, and prints a line after each phase.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let sessions = LiteSessions::new(options);
    let mut consumers: Vec<_> =
        (0..sessions.clients).map(|number| Consumer::new(&sessions, number)).collect();
    build_backlog(&sessions, &mut consumers, options.broker, &options.pid).await?;
    receive("receive backlog", &mut consumers, 1 + options.backlog, options.broker, &options.pid).await?;
    let received: u64 = consumers.iter().map(Consumer::received).sum();
    println!(
        "{} clients received {received} messages of {} lite topics, each once and in order",
        sessions.clients, options.topics
    );
    Ok(())
}

/// Creates the lite topics, consumes their first messages, and leaves a backlog in each.
async fn build_backlog(
    sessions: &LiteSessions<'_>,
    consumers: &mut [Consumer<'_>],
    broker: SocketAddr,
    pids: &[u32],
) -> anyhow::Result<()> {
    let Options { topics, backlog, .. } = *sessions.options;
    sessions.create(broker).await?;
    print_memory("at the start", pids)?;
    PhaseCost::measure(pids, send(sessions, broker, TopicKind::Lite, 0, 0..topics))
        .await?
        .print("first sends");
    let subscribing = try_join_all(consumers.iter().map(|consumer| consumer.subscribe(broker)));
    PhaseCost::measure(pids, subscribing).await?.print("subscribe");
    receive("receive", consumers, 1, broker, pids).await?;

    let (mut lite, mut ordinary) = (PhaseCost::default(), PhaseCost::default());
    for number in 1..=backlog {
        for turn in 0..ALTERNATIONS {
            let part = topics * turn / ALTERNATIONS..topics * (turn + 1) / ALTERNATIONS;
            lite += PhaseCost::measure(pids, send(sessions, broker, TopicKind::Lite, number, part.clone()))
                .await?;
            ordinary +=
                PhaseCost::measure(pids, send(sessions, broker, TopicKind::Ordinary, number, part)).await?;
        }
    }
    lite.print("later sends");
    ordinary.print("ordinary sends");
    lite.print_ratio("later beside ordinary sends", &ordinary);
    print_memory("with a backlog", pids)
}

/// Receives and acknowledges until every session has delivered `each` messages.
async fn receive(
    name: &str,
    consumers: &mut [Consumer<'_>],
    each: u32,
    broker: SocketAddr,
    pids: &[u32],
) -> anyhow::Result<()> {
    let receiving = try_join_all(consumers.iter_mut().map(|consumer| consumer.receive(broker, each)));
    PhaseCost::measure(pids, receiving).await?.print(name);
    print_memory("subscribed and consumed", pids)
}

fn print_memory(when: &str, pids: &[u32]) -> anyhow::Result<()> {
    let mib = |pid: &u32| Ok(format!("{} MiB", cpu::anonymous_bytes(*pid)? >> 20));
    let each: Vec<String> = pids.iter().map(mib).collect::<anyhow::Result<_>>()?;
    if !each.is_empty() {
        println!("anonymous memory {when}: {}", each.join(", "));
    }
    Ok(())
}

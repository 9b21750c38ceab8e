//! `mqload grpc`: load as RocketMQ's 5.x clients make it, for our endpoint or for RocketMQ's proxy.
//!
//! Topics and groups must exist: these clients create none.

mod client;
mod connection;
mod idle;
mod receive;
mod rounds;
mod send;

use std::net::SocketAddr;

use crate::load::LoadResult;

/// What the clients do.
#[derive(clap::Subcommand, Clone, Debug)]
pub(crate) enum GrpcLoadKind {
    /// Producers send messages, one in each call.
    Send {
        #[command(flatten)]
        target: TargetOptions,
        #[command(flatten)]
        shape: send::MessageOptions,
        /// Sends in flight on each connection.
        #[arg(long, default_value_t = 16)]
        in_flight: usize,
    },
    /// Consumers receive the messages written by `send`, and acknowledge each in a separate call.
    Receive {
        #[command(flatten)]
        target: TargetOptions,
        /// Consumer group.
        #[arg(long, default_value = "BENCH_C")]
        group: String,
        /// Maximum messages per request.
        #[arg(long, default_value_t = 32)]
        batch: i32,
    },
    /// Push consumers long-poll an idle topic. Prints the server's memory usage.
    Idle {
        #[command(flatten)]
        target: TargetOptions,
        /// Consumer group.
        #[arg(long, default_value = "BENCH_C")]
        group: String,
    },
}

/// The server, and for how long it is measured.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct TargetOptions {
    /// Server address.
    #[arg(long)]
    endpoint: SocketAddr,
    /// Use TLS, without verifying the server's certificate.
    #[arg(long)]
    tls: bool,
    /// User that signs the calls.
    #[arg(long, requires = "secret_key")]
    access_key: Option<String>,
    /// The user's secret. Other users of this machine can see it in the list of processes.
    #[arg(long, requires = "access_key")]
    secret_key: Option<String>,
    /// ID of a process whose CPU time is measured; repeat for a proxy and its broker.
    #[arg(long)]
    pid: Vec<u32>,
    /// Clients, with a connection each.
    #[arg(long, default_value_t = 16)]
    connections: usize,
    /// Warm-up time, in seconds.
    #[arg(long, default_value_t = 1)]
    warmup: u64,
    /// Measurement time, in seconds.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Total messages per second; unlimited by default. Latency is then measured from each call's scheduled time.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Topic.
    #[arg(long, default_value = "BENCH")]
    topic: String,
}

/// Runs the load and prints one line.
pub(crate) async fn run(kind: &GrpcLoadKind) -> anyhow::Result<()> {
    match kind {
        GrpcLoadKind::Send { target, shape, in_flight } => {
            let result = send::run(target, shape, *in_flight).await?;
            print("send", target, &result, "a send");
        }
        GrpcLoadKind::Receive { target, group, batch } => {
            let result = receive::run(target, group, *batch).await?;
            print("receive", target, &result, "a round");
        }
        GrpcLoadKind::Idle { target, group } => idle::run(target, group).await?,
    }
    Ok(())
}

fn print(name: &str, target: &TargetOptions, result: &LoadResult, unit: &str) {
    println!(
        "grpc {name:<8} {:>3} connections  {:>9.0} msg/s  {:>9.0} msg/CPU-s  refused {}  {unit}: p50 {:>6} us  p99 {:>6} us",
        target.connections,
        result.per_second(),
        result.per_cpu_second(),
        result.refused,
        result.latency.value_at_quantile(0.50),
        result.latency.value_at_quantile(0.99),
    );
}

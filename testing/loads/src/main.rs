//! `mqload`: the loads of this project's own benchmarks, and an echo server as a baseline. It is not shipped in any
//! package.
//!
//! The scripts of `tools/bench` run most of them, and its README has the methods.
#![allow(clippy::print_stdout)]

mod client_load;
mod compare;
mod echo;
mod grpc_load;
mod lite;
mod load;
mod pop;
mod pull;
mod read_options;
mod report;
mod responses;
mod template;

use std::net::SocketAddr;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "mqload", version, about = "The loads of Trireme's own benchmarks")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Send messages to one broker address and report rate, latency and the broker's CPU.
    Send {
        /// Broker address.
        #[arg(long)]
        broker: SocketAddr,
        /// ID of a process whose CPU time is measured; repeat for a group of replicas.
        #[arg(long)]
        pid: Vec<u32>,
        #[command(flatten)]
        load: load::SendOptions,
    },
    /// Pull the messages written by `send`, and report rate and the broker's CPU.
    Pull {
        #[command(flatten)]
        options: pull::Options,
    },
    /// Pop the messages written by `send`, acknowledge each one, and report rate and the broker's CPU.
    Pop {
        #[command(flatten)]
        options: pop::Options,
    },
    /// Send or receive over gRPC, as the 5.x clients do, and report rate, latency and the server's CPU.
    Grpc {
        #[command(subcommand)]
        kind: grpc_load::GrpcLoadKind,
    },
    /// Send or consume a number of messages with the Rust client, and report the rate.
    Client {
        #[command(flatten)]
        options: client_load::Options,
    },
    /// Run an echo server that responds to every frame, as a baseline.
    Echo {
        /// Address to listen on.
        #[arg(long, default_value = "127.0.0.1:0")]
        listen: SocketAddr,
    },
    /// Run the raw echo server and a broker in turn, several rounds, and print the ratio.
    Compare {
        /// Broker address.
        #[arg(long)]
        broker: SocketAddr,
        /// The broker's process ID.
        #[arg(long)]
        pid: u32,
        /// Rounds of echo and broker.
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        #[command(flatten)]
        load: load::SendOptions,
    },
    /// Send in plaintext and over TLS in turn, several rounds, and print the ratio.
    Tls {
        /// Broker address.
        #[arg(long)]
        broker: SocketAddr,
        /// The broker's process ID.
        #[arg(long)]
        pid: u32,
        /// Rounds of both.
        #[arg(long, default_value_t = 5)]
        rounds: usize,
        #[command(flatten)]
        load: load::SendOptions,
    },
    /// Send to many lite topics and consume them, and report rates, CPU time and memory.
    Lite {
        #[command(flatten)]
        options: lite::Options,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    match daemon::flags::parse::<Arguments>().command {
        Command::Send { broker, pid, load } => {
            let result = load::run(broker, &pid, &load).await?;
            report::print_one("send", &load, &result);
            Ok(())
        }
        Command::Pull { options } => pull::run(&options).await,
        Command::Pop { options } => pop::run(&options).await,
        Command::Grpc { kind } => grpc_load::run(&kind).await,
        Command::Client { options } => client_load::run(&options).await,
        Command::Echo { listen } => echo::serve(listen).await,
        Command::Lite { options } => lite::run(&options).await,
        Command::Tls { broker, pid, rounds, load } => compare::run_tls(broker, pid, rounds, &load).await,
        Command::Compare { broker, pid, rounds, load } => compare::run(broker, pid, rounds, &load).await,
    }
}

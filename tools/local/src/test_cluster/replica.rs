//! One broker of a test's cluster: a process that executes the commands on its stdin.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use broker::{StartParams, TestBroker};
use daemon::logging::{self, LogTarget};
use serde::{Deserialize, Serialize};

use super::json_lines;
use super::scratch_disk::ScratchDisk;
use super::settings::{self, BrokerSettings};

/// While one thread appends, the other serves the network. More would only slow down the start.
const NETWORK_THREADS: usize = 2;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ReplicaCommand {
    /// Opens ports and files, with the clock `advance_ms` ahead.
    Open {
        settings: BrokerSettings,
        advance_ms: i64,
    },
    /// Completes the start, when all replicas listen.
    Serve,
    /// Waits until this broker leads or follows in `term_min` or later. Responds with the term if it leads.
    AwaitRole {
        term_min: u64,
    },
    AdvanceClock {
        to_ms: i64,
    },
    /// Delivers the messages that have become due. Responds with `Some` if this broker leads.
    DeliverDue,
    /// Persists the consumers' progress, so that a kill causes no redeliveries.
    StoreProgress,
    StopGrpc,
}

pub(super) type ReplicaResponse = Option<u64>;

/// Runs until the standard input ends. An error goes to the log, where the supervising process finds it.
pub(super) fn run(directory: &Path) -> anyhow::Result<()> {
    let directory = directory.to_owned();
    // The supervisor kills its brokers before it exits. So EOF means that it was killed, and has not cleaned up.
    let on_orphaned = move || {
        // The other brokers do the same, and may still write.
        let _ = (0..10).find(|_| std::fs::remove_dir_all(&directory).is_ok() || !directory.exists());
        std::process::exit(0)
    };
    let mut commands = json_lines::read("commands", std::io::stdin(), on_orphaned)?;
    logging::start(LogTarget::Stderr)?;
    let mut threads = tokio::runtime::Builder::new_multi_thread();
    let threads =
        remoting::event_loop_tick::install(&mut threads).worker_threads(NETWORK_THREADS).enable_all();
    threads.thread_name("network").build()?.block_on(async {
        let Some(Ok(ReplicaCommand::Open { settings, advance_ms })) = commands.recv().await else {
            bail!("the first command must be Open");
        };
        let start =
            StartParams { disk: Arc::new(ScratchDisk), ..StartParams::new(settings::parse(&settings)?) };
        let mut response: ReplicaResponse = None;
        let opened = async {
            let _ = json_lines::write(std::io::stdout(), &response);
            let _serve = commands.recv().await;
        };
        let mut broker = TestBroker::start(start, advance_ms, Box::pin(opened)).await?;
        loop {
            // If the write fails, stdin reaches EOF too.
            let _ = json_lines::write(std::io::stdout(), &response);
            response = match commands.recv().await.and_then(Result::ok).context("invalid command")? {
                ReplicaCommand::Open { .. } | ReplicaCommand::Serve => bail!("the broker is already running"),
                ReplicaCommand::AwaitRole { term_min } => broker.await_role(term_min).await,
                ReplicaCommand::AdvanceClock { to_ms } => {
                    broker.advance_clock_to(to_ms);
                    None
                }
                // This fails if another broker leads by now; the kill may then cause redeliveries.
                ReplicaCommand::StoreProgress => broker.store_progress().await.ok().map(|()| 0),
                ReplicaCommand::StopGrpc => {
                    broker.stop_grpc().await;
                    None
                }
                ReplicaCommand::DeliverDue => broker.deliver_due().await.then_some(0),
            };
        }
    })
}

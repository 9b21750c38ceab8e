//! Measures whether a group keeps its leader on an overloaded machine, so that a regression shows.
//!
//! `cargo bench -p raft-log --bench overload -- [busy threads] [seconds]`; three replicas in one process commit records while other
//! threads only use up the cores. Nothing is killed: each term beyond the first is a leader that was lost for no reason.
#![allow(clippy::print_stdout, reason = "a measurement is printed")]

mod owner;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use disk::{RealDisk, Segments};
use net::{Listener, Network};
use raft_log::*;

use crate::owner::{AckSink, NoopStamper};

/// Records in flight at a time.
const IN_FLIGHT: usize = 256;
const RECORD_BYTES: usize = 4096;

/// Counts completed records.
struct CountingTicket {
    in_flight: Arc<AtomicU64>,
    committed: Arc<AtomicU64>,
}

impl Ticket for CountingTicket {
    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
    fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
        self.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.committed.fetch_add(outcome.is_ok().into(), Ordering::SeqCst);
    }
}

async fn start(root: &std::path::Path) -> Vec<RaftLog> {
    let any_address = "127.0.0.1:0".parse().expect("an address");
    let listeners: Vec<Listener> =
        (0..3).map(|_| Network::Tcp.bind(any_address).expect("a free port")).collect();
    let members: BTreeMap<u64, String> = (1..)
        .zip(listeners.iter().map(|listener| listener.local_addr().expect("bound").to_string()))
        .collect();
    let mut logs = Vec::new();
    for (node, listener) in (1..).zip(listeners) {
        let directory = root.join(node.to_string());
        let segments =
            Segments::open(Arc::new(RealDisk), directory.join("commitlog"), 1 << 28).expect("segments");
        let (address, fatal) = (members[&node].clone(), FatalHandler::new(|error| panic!("{error}")));
        let config =
            RaftLogConfig::new("overload", node, address, directory.join("raft"), FlushMode::Async, fatal);
        let (disk, segments) = (Arc::new(RealDisk), Arc::new(segments));
        let log = RaftLog::start(config, listener, disk, segments, Box::new(NoopStamper), Box::new(AckSink));
        logs.push(log.await.expect("start"));
    }
    logs[0].initialize(members, BootstrapQuorum::AllMembers).await.expect("form the group");
    logs
}

fn main() {
    let filter = std::env::var("RUST_LOG").unwrap_or_else(|_| "off".to_owned());
    tracing_subscriber::fmt().with_env_filter(filter).init();
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let mut number = |default| arguments.next().and_then(|text| text.parse().ok()).unwrap_or(default);
    let (busy, seconds) = (number(16), number(20));
    let root = tempfile::tempdir().expect("a directory");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let logs = runtime.block_on(start(root.path()));
    let should_stop = Arc::new(AtomicBool::new(false));
    let threads: Vec<_> = (0..busy)
        .map(|_| {
            let should_stop = should_stop.clone();
            std::thread::spawn(move || while !should_stop.load(Ordering::Relaxed) {})
        })
        .collect();
    let (in_flight, committed) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let (started_at, mut terms, mut without_leader) = (Instant::now(), Vec::new(), Duration::ZERO);
    while started_at.elapsed() < Duration::from_secs(seconds) {
        let checked_at = Instant::now();
        let leader = logs.iter().find(|log| log.status().borrow().ready);
        if let Some(leader) = leader {
            let term = leader.status().borrow().term;
            if terms.last() != Some(&term) {
                terms.push(term);
            }
            while in_flight.load(Ordering::SeqCst) < IN_FLIGHT as u64 {
                in_flight.fetch_add(1, Ordering::SeqCst);
                let ticket =
                    Box::new(CountingTicket { in_flight: in_flight.clone(), committed: committed.clone() });
                leader.propose(Proposal { records: BytesMut::zeroed(RECORD_BYTES), count: 1, ticket });
            }
        }
        std::thread::sleep(Duration::from_millis(1));
        without_leader += if leader.is_none() { checked_at.elapsed() } else { Duration::ZERO };
    }
    should_stop.store(true, Ordering::Relaxed);
    threads.into_iter().for_each(|thread| thread.join().expect("a busy thread"));
    let committed = committed.load(Ordering::SeqCst);
    println!(
        "{busy} busy threads, {seconds} s: terms {terms:?}, {without_leader:?} without a leader, {committed} records"
    );
}

//! The workloads. They use the protocol directly, without a client library, so that each operation is sent exactly once
//! and its outcome can be classified.
//!
//! A workload runs workers (client tasks) until the stop signal, drains when all faults are healed, and passes the
//! history to its checkers. A new workload needs one file and one line in [`WorkloadKind::build`].

mod administration;
mod allocation;
pub mod body;
mod broker_client;
mod canary;
mod context;
mod delay;
mod grpc;
mod lite;
mod log;
mod observer;
mod order;
mod pacer;
mod pop;
mod queue;
mod reader;
mod register;
mod tiered;
mod transaction;

use std::future::Future;
use std::pin::Pin;

pub use administration::{administer, check_administration};
pub use broker_client::{BrokerClient, MessageDelay};
pub use canary::Canary;
pub use context::{OpCounters, WorkloadContext};
pub use observer::observe;

use crate::check::log::{Drain, LogRules};
use crate::check::loss::Durability;
use crate::check::{Finding, Incidents};
use crate::history::{FaultRecord, Operation};
use crate::view::Mode;

/// The future of a worker or a drain.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// One boxed worker for each of `items`.
fn box_workers<T, L: Future<Output = ()> + Send + 'static>(
    items: impl IntoIterator<Item = T>,
    worker: impl Fn(T) -> L,
) -> impl Iterator<Item = BoxFuture<()>> {
    items.into_iter().map(move |item| Box::pin(worker(item)) as BoxFuture<()>)
}

/// A finished run, as its workload's checkers get it.
#[derive(Debug)]
pub struct CompletedRun<'a> {
    /// The mode that was run.
    pub mode: Mode,
    /// All operations.
    pub operations: &'a [Operation],
    /// All faults.
    pub faults: &'a [(u64, FaultRecord)],
    /// What happened to the brokers.
    pub incidents: Incidents,
    /// The messages that every source has at the end.
    pub drains: Vec<Drain>,
    /// The mode's durability guarantee under these faults.
    pub durability: Durability,
    /// Old messages may be gone.
    pub retention: bool,
    /// Whether a broker that may have lost messages can skip offsets.
    pub allows_gaps: bool,
}

impl CompletedRun<'_> {
    /// The rules for offsets without a message.
    fn gap_rules(&self) -> LogRules {
        LogRules { allows_gaps: self.allows_gaps, has_group_gaps: self.mode.is_raft(), ..LogRules::default() }
    }
}

/// One workload.
pub trait Workload: Send + Sync {
    /// Creates the topics and groups that the workers need. Returns `false` if it must be retried.
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool>;
    /// The workers, which run until the context's stop signal.
    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>>;
    /// Runs when all faults are healed: reads until nothing is left to read. `Err` has the reason why it cannot.
    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>>;
    /// Whether messages of the topic in the replicas' files are drains too.
    fn drains_from_files(&self) -> bool;
    /// Runs the workload's checkers.
    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding>;
}

/// The workloads by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadKind {
    /// Unique values to many queues, readers everywhere.
    Log,
    /// Consumer offsets and topic configurations as registers.
    Register,
    /// A group of consumers with rebalance.
    Queue,
    /// Messages that are delayed by a level.
    Delay,
    /// Messages that are delayed by any length of time.
    Timer,
    /// Ordered streams and queue locks.
    Order,
    /// POP consumers, and topics that are deleted and recreated.
    Pop,
    /// Transactions that are committed, rolled back, or left open until a transaction check.
    Transaction,
    /// gRPC simple consumers that acknowledge, extend and dead-letter messages at any endpoint.
    Receive,
    /// gRPC simple consumers of message groups, in an ordered consumer group.
    Fifo,
    /// Push consumers over gRPC that die while they hold messages.
    Push,
    /// Like `Push`, with message groups and an ordered consumer group.
    PushFifo,
    /// Lite topics with shared, exclusive and wildcard groups, their expiry, and a plain light queue.
    Lite,
    /// Late and slow readers of messages that only an object store has.
    Tiered,
}

impl WorkloadKind {
    /// Every workload with its name on the command line.
    pub const ALL: [(&'static str, Self); 14] = [
        ("log", Self::Log),
        ("register", Self::Register),
        ("queue", Self::Queue),
        ("delay", Self::Delay),
        ("timer", Self::Timer),
        ("order", Self::Order),
        ("pop", Self::Pop),
        ("transaction", Self::Transaction),
        ("receive", Self::Receive),
        ("fifo", Self::Fifo),
        ("push", Self::Push),
        ("pushfifo", Self::PushFifo),
        ("lite", Self::Lite),
        ("tiered", Self::Tiered),
    ];

    /// Whether its clients speak gRPC.
    pub fn is_grpc(self) -> bool {
        matches!(self, Self::Receive | Self::Fifo) || self.is_push()
    }

    /// Whether its consumers are push consumers over gRPC.
    pub fn is_push(self) -> bool {
        matches!(self, Self::Push | Self::PushFifo)
    }

    /// Whether it needs brokers with keys that only the simulator sets.
    pub fn is_simulated_only(self) -> bool {
        matches!(self, Self::Lite | Self::Tiered)
    }

    /// The workload's name on the command line.
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, kind)| *kind == self).map_or("unnamed", |(name, _)| name)
    }

    /// The workload of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind)
    }

    /// Creates the workload.
    pub fn build(self) -> Box<dyn Workload> {
        match self {
            Self::Log => Box::new(log::LogWorkload),
            Self::Register => Box::new(register::RegisterWorkload),
            Self::Queue => Box::new(queue::QueueWorkload),
            Self::Delay => Box::new(delay::DelayWorkload { kind: delay::DelayKind::Level }),
            Self::Timer => Box::new(delay::DelayWorkload { kind: delay::DelayKind::Time }),
            Self::Order => Box::new(order::OrderWorkload),
            Self::Pop => Box::new(pop::PopWorkload),
            Self::Transaction => Box::<transaction::TransactionWorkload>::default(),
            Self::Receive => Box::new(grpc::ReceiveWorkload),
            Self::Fifo => Box::new(grpc::FifoWorkload),
            Self::Push => Box::new(grpc::PushWorkload { is_ordered: false }),
            Self::PushFifo => Box::new(grpc::PushWorkload { is_ordered: true }),
            Self::Lite => Box::new(lite::LiteWorkload),
            Self::Tiered => Box::<tiered::TieredWorkload>::default(),
        }
    }
}

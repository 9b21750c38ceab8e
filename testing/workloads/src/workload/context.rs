//! What all workers share: the cluster view, the recorder, the random numbers, the stop signal and the counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::watch;
use tokio::time::Instant;

use super::BoxFuture;
use super::broker_client::BrokerClient;
use super::pacer::Pacer;
use crate::Rng;
use crate::check::log::Drain;
use crate::history::{Call, Completion, Recorder};
use crate::view::{ClusterView, Member, Probe};

/// The counters of the progress line.
#[derive(Debug, Default)]
pub struct OpCounters {
    /// Acknowledged.
    pub ok: AtomicU64,
    /// Refused.
    pub fail: AtomicU64,
    /// Of unknown outcome.
    pub unknown: AtomicU64,
}

/// What a workload's workers share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct WorkloadContext {
    /// The servers and their addresses.
    pub cluster: Arc<ClusterView>,
    /// The cluster's other broker names. Only gRPC workloads use them.
    pub other_broker_names: Vec<Arc<ClusterView>>,
    /// Requests that are not part of the history.
    pub probe: Probe,
    /// The history.
    pub recorder: Recorder,
    /// Operations per second, over all workers.
    pub rate: u32,
    /// A multiplier for workers' pauses. In a simulation, frequent polls cost more than they reveal.
    pub pause_factor: u32,
    /// Bytes of a message body.
    pub body_bytes: usize,
    /// Counters.
    pub counters: Arc<OpCounters>,
    /// The seed of the run.
    pub rng: Rng,
    /// Becomes true when workers must stop.
    pub stop: watch::Receiver<bool>,
    started: Instant,
    next_process: Arc<AtomicU64>,
    acked: Arc<Mutex<AckTracker>>,
}

/// Tracks which acknowledged sends have been delivered.
#[derive(Debug, Default)]
struct AckTracker {
    /// Acknowledged values that no consumer has seen.
    undelivered: BTreeSet<u64>,
    /// Values that a consumer saw before their producers got the acknowledgement.
    delivered_early: BTreeSet<u64>,
    /// How many consumers have started to acknowledge or dead-letter each value.
    ack_attempts: BTreeMap<u64, u32>,
}

impl WorkloadContext {
    /// The context of one run.
    pub fn new(cluster: Arc<ClusterView>, recorder: Recorder, rng: Rng, stop: watch::Receiver<bool>) -> Self {
        Self {
            probe: Probe::new(cluster.clone()),
            cluster,
            other_broker_names: Vec::new(),
            recorder,
            rate: 100,
            pause_factor: 1,
            body_bytes: 256,
            counters: Arc::default(),
            rng,
            stop,
            started: Instant::now(),
            next_process: Arc::default(),
            acked: Arc::default(),
        }
    }

    /// A client with its own connections.
    pub fn new_client(&self) -> BrokerClient {
        BrokerClient::new(self.cluster.clone())
    }

    /// All broker names.
    pub(super) fn broker_names(&self) -> impl Iterator<Item = &Arc<ClusterView>> {
        std::iter::once(&self.cluster).chain(&self.other_broker_names)
    }

    /// A new process number.
    pub fn new_process_id(&self) -> u32 {
        u32::try_from(self.next_process.fetch_add(1, Ordering::Relaxed)).unwrap_or(u32::MAX - 1)
    }

    /// Whether workers must stop.
    pub fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Sleeps for `time` times `pause_factor`, or until the stop signal.
    pub async fn pause(&self, time: Duration) {
        self.wait(time * self.pause_factor).await;
    }

    async fn wait(&self, time: Duration) {
        if !time.is_zero() {
            let mut stop = self.stop.clone();
            drop(tokio::time::timeout(time, stop.wait_for(|stop| *stop)).await);
        }
    }

    /// Waits until a worker's next operation is due. Returns `false` when workers must stop.
    pub async fn wait_for_next_op(&self, pacer: &mut Pacer) -> bool {
        self.wait(pacer.next_delay(self.started.elapsed())).await;
        !self.is_stopped()
    }

    /// Runs `request`, and records it in the history as one operation.
    pub async fn record(
        &self,
        process: u32,
        call: Call,
        request: impl Future<Output = Completion>,
    ) -> Completion {
        let op = self.recorder.invoke(process, call);
        let completion = request.await;
        self.recorder.complete(process, op, &completion);
        let counter = match &completion {
            Completion::Ok(_) => &self.counters.ok,
            Completion::Fail(_) => &self.counters.fail,
            Completion::Unknown(_) => &self.counters.unknown,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        completion
    }

    /// Records an acknowledged send, whose delivery a drain will wait for.
    pub fn record_acked_send(&self, value: u64) {
        let mut acked = self.acked();
        if !acked.delivered_early.remove(&value) {
            acked.undelivered.insert(value);
        }
    }

    /// Records a delivery, so that a drain no longer waits for the value.
    pub fn record_delivery(&self, value: u64) {
        let mut acked = self.acked();
        if !acked.undelivered.remove(&value) {
            acked.delivered_early.insert(value);
        }
    }

    /// Records that a consumer starts to acknowledge or dead-letter a value.
    pub(super) fn record_ack_attempt(&self, value: u64) {
        *self.acked().ack_attempts.entry(value).or_default() += 1;
    }

    /// Whether exactly one consumer has tried to acknowledge or dead-letter a value.
    pub(super) fn has_single_ack_attempt(&self, value: u64) -> bool {
        self.acked().ack_attempts.get(&value) == Some(&1)
    }

    /// How many acknowledged values have not been seen.
    pub fn undelivered_count(&self) -> usize {
        self.acked().undelivered.len()
    }

    fn acked(&self) -> MutexGuard<'_, AckTracker> {
        self.acked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A drain that runs `consumers` until every acknowledged value is delivered, or until `timeout`.
    pub(super) fn drain_with<L>(
        self,
        timeout: Duration,
        consumers: u32,
        consume: impl Fn(Self, u32) -> L + Send + 'static,
    ) -> BoxFuture<Result<Vec<Drain>, String>>
    where
        L: Future<Output = ()> + Send + 'static,
    {
        Box::pin(async move {
            self.run_until_drained(timeout, consumers, consume).await;
            Ok(Vec::new())
        })
    }

    /// Like [`Self::drain_with`], but fails if a value is still undelivered at the timeout.
    pub(super) fn drain_strictly_with<L>(
        self,
        timeout: Duration,
        consumers: u32,
        consume: impl Fn(Self, u32) -> L + Send + 'static,
    ) -> BoxFuture<Result<Vec<Drain>, String>>
    where
        L: Future<Output = ()> + Send + 'static,
    {
        Box::pin(async move {
            self.run_until_drained(timeout, consumers, consume).await;
            let missing = &self.acked().undelivered;
            missing.first().map_or(Ok(Vec::new()), |first| {
                let left = missing.len();
                Err(format!("{left} were not consumed within {timeout:?}, such as value {first}"))
            })
        })
    }

    /// Runs `workers` until every acknowledged value is delivered, or until `timeout`. They get their own stop signal,
    /// because the run's is already raised.
    pub async fn run_until_drained<L>(
        &self,
        timeout: Duration,
        workers: u32,
        spawn_worker: impl Fn(Self, u32) -> L,
    ) where
        L: Future<Output = ()> + Send + 'static,
    {
        let (stop, receiver) = watch::channel(false);
        let running = Self { stop: receiver, ..self.clone() };
        let workers: Vec<_> =
            (0..workers).map(|number| tokio::spawn(spawn_worker(running.clone(), number))).collect();
        let deadline = Instant::now() + timeout;
        while self.undelivered_count() > 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let _ = stop.send(true);
        for spawn_worker in workers {
            let _ = spawn_worker.await;
        }
    }
}

/// Chooses the broker for a worker's requests.
#[derive(Clone, Debug)]
pub struct BrokerSelector {
    brokers: Vec<Member>,
    current: Member,
    is_random: bool,
    rng: Rng,
}

impl BrokerSelector {
    /// A selector that stays with a broker until it fails or, with `is_random`, switches for each operation.
    pub fn new(cluster: &ClusterView, is_random: bool, mut rng: Rng) -> Self {
        // In the classic modes only the master serves.
        let brokers: Vec<Member> = if cluster.mode.is_raft() { cluster.members().collect() } else { vec![0] };
        let current = *rng.pick(&brokers).unwrap_or(&0);
        Self { brokers, current, is_random, rng }
    }

    /// The broker for the next operation.
    pub fn next(&mut self) -> Member {
        if self.is_random {
            self.switch();
        }
        self.current
    }

    /// Switches the broker unless the last operation succeeded.
    pub fn record_outcome(&mut self, completion: &Completion) {
        if !matches!(completion, Completion::Ok(_)) {
            self.switch();
        }
    }

    /// Changes to another broker.
    pub fn switch(&mut self) {
        let others: Vec<Member> =
            self.brokers.iter().copied().filter(|member| *member != self.current).collect();
        self.current = self.rng.pick(&others).copied().unwrap_or(self.current);
    }
}

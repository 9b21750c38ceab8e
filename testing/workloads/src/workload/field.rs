//! What all lanes share: the cluster's addresses, the recorder, the random numbers, the stop signal, and the counters of the progress line.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::watch;
use tokio::time::Instant;

use super::Boxed;
use super::pace::Pace;
use super::wire::Wire;
use crate::Dice;
use crate::check::log::Drain;
use crate::history::{Call, Ended, Recorder};
use crate::view::{ClusterView, Member, Probe};

/// The counters of the progress line.
#[derive(Debug, Default)]
pub struct Tally {
    /// Acknowledged.
    pub ok: AtomicU64,
    /// Refused.
    pub fail: AtomicU64,
    /// Of unknown outcome.
    pub unknown: AtomicU64,
}

/// What lanes share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Field {
    /// The servers and their addresses.
    pub cluster: Arc<ClusterView>,
    /// The cluster's other broker names. Only gRPC workloads use them.
    pub other_names: Vec<Arc<ClusterView>>,
    /// Requests that are not part of the history.
    pub probe: Probe,
    /// The history.
    pub recorder: Recorder,
    /// Operations a second, all lanes together.
    pub rate: u32,
    /// A factor for the pauses of lanes. In a simulation, more frequent polls cost more than they reveal.
    pub calm: u32,
    /// Bytes of a message body.
    pub body_bytes: usize,
    /// Counters.
    pub tally: Arc<Tally>,
    /// The seed of the run.
    pub dice: Dice,
    /// Becomes true when lanes must end.
    pub stop: watch::Receiver<bool>,
    began: Instant,
    next_process: Arc<AtomicU64>,
    acked: Arc<Mutex<Acknowledged>>,
}

/// The values whose producers got an acknowledgement.
#[derive(Debug, Default)]
struct Acknowledged {
    /// Those that no consumer has seen.
    missing: BTreeSet<u64>,
    /// Values that a consumer saw before their producers got the acknowledgement.
    early: BTreeSet<u64>,
    /// How many consumers have begun to answer for each value, where more than one may get it.
    answers: BTreeMap<u64, u32>,
}

impl Field {
    /// A field for one run.
    pub fn new(
        cluster: Arc<ClusterView>,
        recorder: Recorder,
        dice: Dice,
        stop: watch::Receiver<bool>,
    ) -> Self {
        Self {
            probe: Probe::new(cluster.clone()),
            cluster,
            other_names: Vec::new(),
            recorder,
            rate: 100,
            calm: 1,
            body_bytes: 256,
            tally: Arc::default(),
            dice,
            stop,
            began: Instant::now(),
            next_process: Arc::default(),
            acked: Arc::default(),
        }
    }

    /// A client with its own connections, for one lane or a few.
    pub fn wire(&self) -> Wire {
        Wire::new(self.cluster.clone())
    }

    /// All broker names.
    pub(super) fn broker_names(&self) -> impl Iterator<Item = &Arc<ClusterView>> {
        std::iter::once(&self.cluster).chain(&self.other_names)
    }

    /// A new process number.
    pub fn process(&self) -> u32 {
        u32::try_from(self.next_process.fetch_add(1, Ordering::Relaxed)).unwrap_or(u32::MAX - 1)
    }

    /// Whether lanes must end.
    pub fn stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Pauses, unless lanes must end before.
    pub async fn rest(&self, time: Duration) {
        self.wait(time * self.calm).await;
    }

    async fn wait(&self, time: Duration) {
        if !time.is_zero() {
            let mut stop = self.stop.clone();
            drop(tokio::time::timeout(time, stop.wait_for(|stop| *stop)).await);
        }
    }

    /// Waits for a lane's next operation. Returns `false` when lanes must end.
    pub async fn next_turn(&self, pace: &mut Pace) -> bool {
        self.wait(pace.wait(self.began.elapsed())).await;
        !self.stopped()
    }

    /// Records one operation around the request that does it.
    pub async fn record(&self, process: u32, call: Call, request: impl Future<Output = Ended>) -> Ended {
        let op = self.recorder.invoke(process, call);
        let ended = request.await;
        self.recorder.complete(process, op, &ended);
        let counter = match &ended {
            Ended::Ok(_) => &self.tally.ok,
            Ended::Fail(_) => &self.tally.fail,
            Ended::Unknown(_) => &self.tally.unknown,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        ended
    }

    /// Notes a value as acknowledged, for drains that wait until every one has been seen.
    pub fn acknowledged(&self, value: u64) {
        let mut acked = self.acked();
        if !acked.early.remove(&value) {
            acked.missing.insert(value);
        }
    }

    /// Notes a value as seen; what is left is what a drain still waits for.
    pub fn seen(&self, value: u64) {
        let mut acked = self.acked();
        if !acked.missing.remove(&value) {
            acked.early.insert(value);
        }
    }

    /// Notes that a consumer begins to answer for a value.
    pub(super) fn begins_to_answer(&self, value: u64) {
        *self.acked().answers.entry(value).or_default() += 1;
    }

    /// Whether a single consumer has answered for a value.
    pub(super) fn is_answered_once(&self, value: u64) -> bool {
        self.acked().answers.get(&value) == Some(&1)
    }

    /// How many acknowledged values have not been seen.
    pub fn missing(&self) -> usize {
        self.acked().missing.len()
    }

    fn acked(&self) -> MutexGuard<'_, Acknowledged> {
        self.acked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A drain by so many consumers, which returns when they have seen everything.
    pub(super) fn drain_by<L>(
        self,
        wait_max: Duration,
        consumers: u32,
        consume: impl Fn(Self, u32) -> L + Send + 'static,
    ) -> Boxed<Result<Vec<Drain>, String>>
    where
        L: Future<Output = ()> + Send + 'static,
    {
        Box::pin(async move {
            self.run_until_all_are_seen(wait_max, consumers, consume).await;
            Ok(Vec::new())
        })
    }

    /// The same, and an error names a message that they have not consumed in time.
    pub(super) fn consume_by<L>(
        self,
        wait_max: Duration,
        consumers: u32,
        consume: impl Fn(Self, u32) -> L + Send + 'static,
    ) -> Boxed<Result<Vec<Drain>, String>>
    where
        L: Future<Output = ()> + Send + 'static,
    {
        Box::pin(async move {
            self.run_until_all_are_seen(wait_max, consumers, consume).await;
            let missing = &self.acked().missing;
            missing.first().map_or(Ok(Vec::new()), |first| {
                let left = missing.len();
                Err(format!("{left} were not consumed within {wait_max:?}, such as value {first}"))
            })
        })
    }

    /// Runs so many lanes until every acknowledged value has been seen, or `wait_max` is over. They have their own stop signal, since a
    /// drain begins after that of the run.
    pub async fn run_until_all_are_seen<L>(
        &self,
        wait_max: Duration,
        lanes: u32,
        lane: impl Fn(Self, u32) -> L,
    ) where
        L: Future<Output = ()> + Send + 'static,
    {
        let (stop, receiver) = watch::channel(false);
        let running = Self { stop: receiver, ..self.clone() };
        let lanes: Vec<_> = (0..lanes).map(|number| tokio::spawn(lane(running.clone(), number))).collect();
        let deadline = Instant::now() + wait_max;
        while self.missing() > 0 && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let _ = stop.send(true);
        for lane in lanes {
            let _ = lane.await;
        }
    }
}

/// The broker to which a lane sends its requests.
#[derive(Clone, Debug)]
pub struct Target {
    brokers: Vec<Member>,
    now: Member,
    wanders: bool,
    dice: Dice,
}

impl Target {
    /// A lane that stays with a broker that serves it, or one that takes a random broker for each operation.
    pub fn new(cluster: &ClusterView, wanders: bool, mut dice: Dice) -> Self {
        // In the classic modes only the master serves.
        let brokers: Vec<Member> = if cluster.mode.is_raft() { cluster.members().collect() } else { vec![0] };
        let now = *dice.pick(&brokers).unwrap_or(&0);
        Self { brokers, now, wanders, dice }
    }

    /// The broker for the next operation.
    pub fn next(&mut self) -> Member {
        if self.wanders {
            self.turn();
        }
        self.now
    }

    /// Notes how the last operation ended, and changes the broker if it failed.
    pub fn learn(&mut self, ended: &Ended) {
        if !matches!(ended, Ended::Ok(_)) {
            self.turn();
        }
    }

    /// Changes to another broker.
    pub fn turn(&mut self) {
        let others: Vec<Member> = self.brokers.iter().copied().filter(|member| *member != self.now).collect();
        self.now = self.dice.pick(&others).copied().unwrap_or(self.now);
    }
}

//! Batches proposals into Raft entries. Each proposal has a *ticket*, the callback that gets its outcome.
//!
//! Invariant: nothing is submitted before this leader has applied the first entry of its term. A proposal enters the
//! log only in the term in which it was made.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use disk::{Bug, planted};
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::bulk::CommitSample;
use crate::config::PROPOSAL_BYTES_DEFAULT;
use crate::consensus::pipeline::{InFlightEntry, Pipeline, PipelineLoad};
use crate::consensus::proposal_queue::{BatchLimits, ProposalQueue};
use crate::consensus::tail_reservations::TailReservations;
use crate::consensus::types::{CallbackResponder, LeaderId, RaftHandle, TypeConfig};
use crate::error::ProposeError;
use crate::membership::replica::ReplicaState;
use crate::storage::batch::{Proposal, SharedBatch};
use crate::storage::entry_header::EntryKind;

/// tokio's timers fire about this late, because of rounding to its ticks.
const TIMER_LATENESS: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) struct Batcher {
    limits: BatchLimits,
    queue: Mutex<ProposalQueue>,
    commit_time: Mutex<Duration>,
    /// The term in which this node may propose; 0 when it may not.
    term: AtomicU64,
    /// The leader's node id plus one; 0 when unknown.
    leader: AtomicU64,
    is_stopping: AtomicBool,
    wake: Notify,
    /// The bytes in flight from `propose_for_retention`.
    tail_reservations: TailReservations,
    replica: Arc<ReplicaState>,
}

/// One term's in-flight batches. An old term's batches may take long to complete, and must not count in the next term.
#[derive(Debug, Clone, Default)]
struct TermPipeline {
    term: u64,
    pipeline: Arc<Mutex<Pipeline>>,
}

impl Batcher {
    pub(crate) fn new(limits: BatchLimits, replica: Arc<ReplicaState>) -> Self {
        Self {
            limits,
            queue: Mutex::new(ProposalQueue::new(limits)),
            commit_time: Mutex::default(),
            term: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
            wake: Notify::new(),
            tail_reservations: TailReservations::default(),
            replica,
        }
    }

    /// Sets the term in which proposals are accepted; `None` refuses all.
    pub(crate) fn set_term(&self, term: Option<u64>, leader: Option<u64>) {
        self.leader.store(leader.map_or(0, |leader| leader + 1), Ordering::Relaxed);
        let term = term.unwrap_or(0);
        if self.term.swap(term, Ordering::AcqRel) != term {
            self.wake.notify_one();
        }
    }

    /// Refuses new proposals; those in the queue are still submitted.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.queue.lock().len() == 0
    }

    pub(crate) fn commit_time(&self) -> Duration {
        *self.commit_time.lock()
    }

    /// Refuses the records that have waited too long. Called before each batch, and with each heartbeat.
    pub(crate) fn refuse_expired(&self) {
        let commit_time = self.commit_time();
        let expired = self.queue.lock().take_expired(self.replica.runtime.now(), commit_time);
        expired.into_iter().for_each(|proposal| proposal.ticket.complete(Err(ProposeError::Expired)));
    }

    /// Queues a proposal; its ticket gets every outcome, a refusal included. The caller must then call `submit_queued`.
    pub(crate) fn propose(&self, kind: EntryKind, proposal: Proposal) {
        match self.admit(kind, proposal.records.len(), kind == EntryKind::System) {
            Ok(term) => self.enqueue(term, kind, proposal),
            Err(reason) => proposal.ticket.complete(Err(reason)),
        }
    }

    pub(crate) fn propose_in_term(&self, term: u64, kind: EntryKind, proposal: Proposal) {
        match self.admit(kind, proposal.records.len(), kind == EntryKind::System) {
            Ok(_) => self.enqueue(term, kind, proposal),
            Err(reason) => proposal.ticket.complete(Err(reason)),
        }
    }

    /// Like `propose`, for records that may use the rest of the last segment on a full disk.
    pub(crate) fn propose_for_retention(&self, proposal: Proposal) {
        let proposal = self.tail_reservations.reserve(proposal);
        match self.admit(EntryKind::Records, proposal.records.len(), true) {
            Ok(term) => self.enqueue(term, EntryKind::Records, proposal),
            Err(reason) => proposal.ticket.complete(Err(reason)),
        }
    }

    /// Returns the current term if the proposal is accepted. `may_use_tail` lets it use the last segment of a full disk.
    fn admit(&self, kind: EntryKind, bytes: usize, may_use_tail: bool) -> Result<u64, ProposeError> {
        let term = self.term.load(Ordering::Acquire);
        let bytes_max = match kind {
            EntryKind::System => self.limits.proposal_bytes_max.min(PROPOSAL_BYTES_DEFAULT),
            _ => self.limits.proposal_bytes_max,
        };
        if bytes > bytes_max {
            Err(ProposeError::TooLarge { bytes, bytes_max })
        } else if self.is_stopping.load(Ordering::Acquire) {
            Err(ProposeError::Stopping)
        } else if term == 0 {
            Err(self.not_leader())
        } else if !(self.replica.background.has_space()
            || (may_use_tail && self.fits_existing_segments(bytes)))
        {
            Err(ProposeError::DiskFull)
        } else {
            Ok(term)
        }
    }

    /// Whether the existing segments have space for an entry and for those in flight. A full disk still accepts
    /// metadata changes there: retention may need one, such as recording a tiered-storage upload, before it can delete.
    fn fits_existing_segments(&self, bytes: usize) -> bool {
        let segments = self.replica.log.segments();
        // The reservations include these records.
        let bytes = bytes.max(self.tail_reservations.bytes());
        self.replica.log.end() + bytes as u64 + segments.segment_bytes() / 16 <= segments.end()
    }

    /// Queues a proposal unless the term has changed. The thread may have been descheduled for seconds since `admit`,
    /// while another node led and this node was re-elected. The proposal would then be based on stale state.
    fn enqueue(&self, term: u64, kind: EntryKind, proposal: Proposal) {
        let now = self.replica.runtime.now();
        let mut queue = self.queue.lock();
        // When the term changes, `run` refuses the queue under this lock, so no proposal of an old term gets in between.
        let refused = if self.term.load(Ordering::Acquire) != term && !planted(Bug::ProposalOutlivesTerm) {
            Some(self.not_leader())
        } else if queue.is_full(kind, proposal.records.len()) {
            Some(ProposeError::Busy)
        } else {
            None
        };
        if let Some(reason) = refused {
            drop(queue);
            return proposal.ticket.complete(Err(reason));
        }
        queue.push(kind, proposal, now);
    }

    /// Wakes `run` if it is waiting for the proposals that are now queued.
    pub(crate) fn submit_queued(&self) {
        let now = self.replica.runtime.now();
        let should_wake = self.queue.lock().should_wake(now);
        if should_wake {
            self.wake.notify_one();
        }
    }

    /// Submits batches until stopped and drained.
    pub(crate) async fn run(self: Arc<Self>, raft: RaftHandle) {
        let mut current = TermPipeline::default();
        loop {
            let term = self.term.load(Ordering::Acquire);
            let keeps_old_proposals =
                planted(Bug::ProposalOutlivesTerm) && !self.is_stopping.load(Ordering::Acquire);
            if term == 0 && !keeps_old_proposals {
                self.refuse_all(&self.not_leader());
            }
            if current.term != term {
                // Proposals of the old term were made without knowledge of what another leader has committed since.
                if current.term != 0 && !keeps_old_proposals {
                    self.refuse_all(&self.not_leader());
                }
                current = TermPipeline { term, pipeline: Arc::default() };
            }
            let round_trip = self.replica.round_trips.lock().majority_round_trip();
            let bytes_max = self.limits.in_flight_max * self.limits.bytes_max;
            let load = current.pipeline.lock().load(self.replica.runtime.now(), round_trip, bytes_max);
            let must_wait = term == 0 || current.pipeline.lock().has_large_entry();
            let batch = if must_wait { None } else { self.take_batch(load) };
            match batch {
                Some(batch) => self.submit(&raft, batch, &current).await,
                None if self.is_stopping.load(Ordering::Acquire) && self.is_drained() => return,
                // The in-flight entries delay the next batch only until `drops_at`.
                None => match load.drops_at.filter(|_| !self.is_drained()) {
                    Some(due) => {
                        let wait = (due - self.replica.runtime.now()).saturating_sub(TIMER_LATENESS);
                        let _ =
                            tokio::time::timeout(wait.max(Duration::from_micros(1)), self.wake.notified())
                                .await;
                    }
                    None => self.wake.notified().await,
                },
            }
        }
    }

    /// Takes the next batch, up to the limits. If it is still too small, `submit_queued` wakes `run` later.
    fn take_batch(&self, mut load: PipelineLoad) -> Option<SharedBatch> {
        // No more proposals come after a stop, so do not wait for a larger batch.
        if self.is_stopping.load(Ordering::Acquire) {
            (load.records.proposals, load.commands.proposals) = (0, 0);
        }
        self.refuse_expired();
        let mut queue = self.queue.lock();
        let taken = queue.take_batch(load);
        queue.awaited_load = taken.is_none().then_some(load);
        let (kind, batch, arrived_at) = taken?;
        drop(queue);
        self.replica.log.latencies.queue.record(self.replica.runtime.now() - arrived_at);
        Some(SharedBatch::new(kind, batch))
    }

    async fn submit(self: &Arc<Self>, raft: &RaftHandle, batch: SharedBatch, current: &TermPipeline) {
        let entry = {
            let proposals = &batch.state.lock().batch.proposals;
            let bytes = proposals.iter().map(|proposal| proposal.records.len()).sum();
            let is_command = batch.kind == EntryKind::System;
            InFlightEntry {
                submitted_at: self.replica.runtime.now(),
                proposals: proposals.len(),
                bytes,
                is_command,
            }
        };
        debug_assert!(current.term != 0, "only a ready leader submits entries");
        debug_assert!(entry.proposals > 0, "a batch has at least one proposal");
        current.pipeline.lock().submit(entry);
        let leader = LeaderId { term: current.term, node_id: self.replica.node };
        let mut responder = BatchResponder {
            batch: batch.clone(),
            pipeline: current.pipeline.clone(),
            entry,
            batcher: self.clone(),
            has_responded: false,
        };
        let respond = CallbackResponder::new(move |result| responder.respond(result));
        // An error means that openraft stopped. It drops the responder, which completes every ticket.
        let _ = raft.write(batch).with_leader(leader).responder(respond).await;
    }

    fn refuse_all(&self, reason: &ProposeError) {
        let pending = self.queue.lock().take_all();
        for proposal in pending {
            proposal.ticket.complete(Err(reason.clone()));
        }
    }

    fn not_leader(&self) -> ProposeError {
        let leader = self.leader.load(Ordering::Relaxed).checked_sub(1);
        ProposeError::NotLeader { leader: leader.filter(|leader| *leader != self.replica.node) }
    }
}

/// Completes a batch's tickets, even if openraft drops the responder.
struct BatchResponder {
    batch: SharedBatch,
    pipeline: Arc<Mutex<Pipeline>>,
    entry: InFlightEntry,
    batcher: Arc<Batcher>,
    has_responded: bool,
}

impl BatchResponder {
    fn respond(&mut self, result: ClientWriteResult<TypeConfig>) {
        self.has_responded = true;
        match result {
            Ok(response) => {
                *response.data.lock() = self.batch.completions();
                let replica = &self.batcher.replica;
                let elapsed = replica.runtime.now() - self.entry.submitted_at;
                // Only producers' latency throttles bulk reads. Commands include the offset commits of the bulk readers.
                if self.batch.kind == EntryKind::Records {
                    let InFlightEntry { proposals, bytes, .. } = self.entry;
                    replica.bulk_budget.record_commit(CommitSample {
                        latency: elapsed,
                        sends: proposals,
                        bytes,
                    });
                }
                replica.log.latencies.commit.record(elapsed);
            }
            Err(ClientWriteError::ForwardToLeader(forward)) => {
                self.batch.refuse(&ProposeError::NotLeader { leader: forward.leader_id });
            }
            Err(_) => self.batch.refuse(&ProposeError::Unknown),
        }
    }
}

impl Drop for BatchResponder {
    fn drop(&mut self) {
        if !self.has_responded {
            self.batch.refuse(&ProposeError::Stopping);
        }
        let mut pipeline = self.pipeline.lock();
        pipeline.complete_oldest(self.batcher.replica.runtime.now());
        *self.batcher.commit_time.lock() = pipeline.commit_time();
        self.batcher.wake.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;

    use bytes::BytesMut;

    use super::*;
    use crate::consensus::proposal_queue::tests::LIMITS;
    use crate::membership::vote_eligibility::PreviousRun;
    use crate::storage::batch::{CommitLocation, Ticket};
    use crate::test_replica::TestReplica;

    /// A ticket that sends its outcome to the test.
    struct ChannelTicket(std::sync::mpsc::Sender<Result<(), ProposeError>>);

    impl Ticket for ChannelTicket {
        fn as_any(&mut self) -> &mut dyn Any {
            self
        }

        fn complete(self: Box<Self>, outcome: Result<CommitLocation, ProposeError>) {
            let _ = self.0.send(outcome.map(drop));
        }
    }

    fn proposal(bytes: usize) -> (Proposal, std::sync::mpsc::Receiver<Result<(), ProposeError>>) {
        let (sender, outcome) = std::sync::mpsc::channel();
        (
            Proposal { records: BytesMut::zeroed(bytes), count: 1, ticket: Box::new(ChannelTicket(sender)) },
            outcome,
        )
    }

    fn batcher() -> Batcher {
        let replica = TestReplica::new(1).replica(PreviousRun::New);
        let batcher = Batcher::new(LIMITS, Arc::new(replica));
        batcher.set_term(Some(1), Some(1));
        batcher
    }

    #[test]
    fn a_proposal_whose_thread_was_descheduled_does_not_get_into_a_later_term() {
        let batcher = batcher();
        let term = batcher.admit(EntryKind::Records, 10, false).unwrap();
        // Node 2 leads for a while, and then this one again.
        batcher.set_term(None, Some(2));
        batcher.set_term(Some(3), Some(1));
        let (late, outcome) = proposal(10);
        batcher.enqueue(term, EntryKind::Records, late);
        assert_eq!(outcome.try_recv(), Ok(Err(ProposeError::NotLeader { leader: None })));
        assert!(batcher.is_drained());
        let (in_time, outcome) = proposal(10);
        batcher.propose(EntryKind::Records, in_time);
        assert!(
            outcome.try_recv().is_err() && !batcher.is_drained(),
            "a proposal of this term waits for its entry"
        );
    }

    #[test]
    fn system_commands_leave_half_of_the_queue_to_records() {
        let batcher = batcher();
        let propose = |kind| {
            let (proposal, outcome) = proposal(100);
            batcher.propose(kind, proposal);
            outcome.try_recv().is_err()
        };
        let taken = |kind| (0..20).take_while(|_| propose(kind)).count();
        assert_eq!((taken(EntryKind::System), taken(EntryKind::Records)), (5, 5));
    }
}

//! Serves requests, from whatever protocol: finds the row of each, lets it through the gate, and runs it here or forwards it.
//!
//! Always true: a request that arrives while there is no leader waits for one, for a limited time.

use std::sync::Arc;
use std::time::Instant;

use daemon::Tasks;
use protocol::own_fields;
use runtime::{Pool, Runtime, of_process};
use tokio::runtime::Handle;

use super::audit::AuditLine;
use super::downloads::DOWNLOADS_MAX;
use super::forward::Forwarder;
use super::gate::{Gate, ServedBy};
use super::given_up::GivenUp;
use super::guard::Guard;
use super::latency::RpcLatency;
use super::parked::Parked;
use super::reply::Reply;
use super::row::{Access, Follower, Request, Row, Run, Terms};
use super::table::RequestTable;
use super::waiting::Waiting;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{BrokerLog, FENCED_WITHIN, LogError};
use crate::stats::RecentRefusals;

/// What a dispatch is made of.
pub(crate) struct DispatchParts {
    /// The broker's name.
    pub(crate) broker: Arc<str>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
    pub(crate) table: RequestTable,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) forwarder: Arc<Forwarder>,
    /// Checks each request first.
    pub(crate) guard: Option<Arc<dyn Guard>>,
    /// Threads for requests that may wait for a disk.
    pub(crate) workers: Arc<Pool>,
    /// Measures how long requests take, if the metrics page is served.
    pub(crate) latency: Option<Arc<RpcLatency>>,
    /// Records what clients are refused.
    pub(crate) refusals: Arc<RecentRefusals>,
    /// Called when a client's connection is closed.
    pub(crate) closed: Box<dyn Fn(u64) + Send + Sync>,
}

/// Serves the requests of one broker. Clones share their state.
#[derive(Clone)]
pub(crate) struct Dispatch {
    pub(super) parts: Arc<DispatchParts>,
    gate: Arc<Gate>,
    /// Runs the requests that wait.
    runtime: Handle,
    waiting: Arc<Waiting>,
    /// The forwarded requests that their clients have given up.
    pub(super) given_up: Arc<GivenUp>,
}

impl std::fmt::Debug for Dispatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dispatch").field("waiting", &self.waiting).finish_non_exhaustive()
    }
}

impl Dispatch {
    /// Must be called on the runtime that serves connections.
    pub(crate) fn new(parts: DispatchParts) -> Self {
        let gate = Gate {
            broker: Arc::clone(&parts.broker),
            config: Arc::clone(&parts.config),
            log: Arc::clone(&parts.log),
            guard: parts.guard.clone(),
        };
        let given_up = Arc::clone(parts.table.given_up());
        let (parts, gate) = (Arc::new(parts), Arc::new(gate));
        Self { parts, gate, runtime: Handle::current(), waiting: Arc::default(), given_up }
    }

    /// Starts to serve the requests that wait for a leader.
    pub(crate) fn start(&self, tasks: &Tasks) {
        let (dispatch, forwarder) = (self.clone(), Arc::clone(&self.parts.forwarder));
        if forwarder.is_in_use() {
            let (looks, leaves) = (Arc::clone(&forwarder), Arc::clone(&forwarder));
            tasks.spawn("leaders that hang", |shutdown| async move {
                tokio::select! {
                    biased;
                    () = shutdown.requested() => {}
                    () = looks.look_for_leader_while_stalled() => {}
                    () = leaves.leave_replaced_leaders() => {}
                }
            });
        }
        if let Some(guard) = self.parts.guard.clone().filter(|_| forwarder.is_in_use()) {
            let dispatch = self.clone();
            tasks.until_stopped("users of the leader", async move {
                loop {
                    guard.refresh(dispatch.forwarder()).await;
                    dispatch.forwarder().release_parked(|parked| dispatch.serve_parked(parked));
                }
            });
        }
        tasks.until_stopped("requests without a leader", async move {
            forwarder.serve_parked(move |parked| dispatch.serve_parked(parked)).await
        });
    }

    /// Refuses the requests that wait for a leader. A gRPC caller owns its endpoint, so it would keep a stopped broker in memory.
    pub(crate) fn refuse_parked(&self) {
        self.parts.forwarder.release_parked(super::forward::refuse);
    }

    /// What forwards requests to the leader.
    pub(crate) fn forwarder(&self) -> &Forwarder {
        &self.parts.forwarder
    }

    /// What clients were refused.
    pub(crate) fn refusals(&self) -> &RecentRefusals {
        &self.parts.refusals
    }

    /// Forgets a client whose connection is closed.
    pub(crate) fn client_closed(&self, number: u64) {
        self.parts.forwarder.closed(number);
        (self.parts.closed)(number);
    }

    /// Serves a request.
    pub(super) fn serve(&self, request: Request, mut reply: Reply) {
        reply.record_refusal_in(&self.parts.refusals);
        let Some(row) = self.parts.table.find(request.command.code) else {
            let error = BrokerError::CodeUnsupported(request.command.code);
            return reply.answer_to(&request, Err(error));
        };
        self.admit(row, request, reply, None);
    }

    /// Takes a request through the gate. `until` is the deadline of one that has already waited for the guard.
    fn admit(&self, row: &Row, mut request: Request, reply: Reply, until: Option<Instant>) {
        let has_waited = until.is_some_and(|until| self.parts.forwarder.is_half_over(until));
        match self.gate.admit(row, &request, has_waited) {
            Ok(Some(place)) => {
                if until.is_some() {
                    request.command.ext_fields.insert(own_fields::MAY_BE_OLD, "true");
                }
                let reply = self.complete(row, &request, reply);
                self.serve_at(place, row, request, reply, until);
            }
            Ok(None) => {
                let terms = Terms { is_admitted: false, ..row.terms() };
                self.parts.forwarder.forward(request, reply, terms, until);
            }
            Err(error) => reply.answer_to(&request, Err(error)),
        }
    }

    /// Serves a request that is part of one which was admitted. No client waits for its answer.
    pub(super) fn serve_admitted(&self, request: Request) {
        if let Some(row) = self.parts.table.find(request.command.code) {
            let (place, reply) = (self.gate.place(row, &request), Reply::nowhere(&request));
            self.serve_at(place, row, request, reply, None);
        }
    }

    /// Serves a request that has waited for a leader.
    fn serve_parked(&self, parked: Parked) {
        let Parked { request, reply, terms, until } = parked;
        let _inside = self.parts.log.enter();
        match self.parts.table.find(request.command.code) {
            Some(row) if !terms.is_admitted => self.admit(row, request, reply, Some(until)),
            Some(row) => {
                let place = self.gate.place(row, &request);
                self.serve_at(place, row, request, reply, Some(until));
            }
            None => reply.answer(Err(BrokerError::Log(LogError::NotLeader { leader: None }))),
        }
    }

    /// Measures the time of a reply. Its request is kept for another leader only where there may be one.
    fn complete(&self, row: &Row, request: &Request, reply: Reply) -> Reply {
        let reply = if let Some(latency) = &self.parts.latency { reply.timed(latency) } else { reply };
        let may_go_elsewhere = row.access == Access::Change
            && matches!(row.follower, Follower::Forwards)
            && self.parts.forwarder.is_in_use();
        if may_go_elsewhere { reply.or_elsewhere(&self.parts.forwarder, request, row.terms()) } else { reply }
    }

    /// Serves a request here, or forwards it to the leader, within the deadline of a request that has already waited for one.
    fn serve_at(
        &self,
        place: ServedBy,
        row: &Row,
        mut request: Request,
        reply: Reply,
        until: Option<Instant>,
    ) {
        let outcome = match place {
            ServedBy::Here => return self.run(row, request, reply),
            ServedBy::AtLeader => {
                row.amend.iter().for_each(|amend| amend(&mut request));
                return self.parts.forwarder.forward(request, reply, row.terms(), until);
            }
            ServedBy::HereAfter(outcome) => outcome,
        };
        let (dispatch, terms) = (self.clone(), row.terms());
        self.runtime.spawn(of_process(async move {
            let outcome = tokio::time::timeout(FENCED_WITHIN, outcome).await;
            let Some(reply) = reply.unless_given_up(&request.caller) else { return };
            match outcome {
                Ok(Ok(Ok(()))) => match dispatch.parts.table.find(request.command.code) {
                    Some(row) => dispatch.run(row, request, reply),
                    None => reply.answer(Err(BrokerError::CodeUnsupported(request.command.code))),
                },
                Ok(_) => dispatch.parts.forwarder.forward(request, reply, terms, until),
                Err(_) => reply.answer(Err(LogError::FenceTimeout.into())),
            }
        }));
    }

    fn run(&self, row: &Row, request: Request, mut reply: Reply) {
        self.parts.forwarder.unserved.note_served(&request);
        let audit = row.audit.map(|describe| AuditLine::new(row.code, describe, &request));
        match &row.run {
            Run::Here(handler) => {
                let answer = handler(&request);
                audit.iter().for_each(|line| line.write(&answer));
                reply.answer_to(&request, answer);
            }
            Run::Replies(handler) => {
                if !row.names_refusals {
                    reply.keep_names(&request);
                }
                handler(request, reply);
            }
            Run::Waits(handler) => {
                let Some(place) = self.waiting.enter(request.caller.number()) else {
                    return reply.answer(Err(BrokerError::Log(LogError::Busy)));
                };
                reply.keep_names(&request);
                let answer = handler(request);
                self.runtime.spawn(of_process(async move {
                    let _place = place;
                    let answer = answer.await;
                    audit.iter().for_each(|line| line.write(&answer));
                    reply.answer(answer);
                }));
            }
            Run::Worker(_) => self.run_on_worker((request, reply), audit),
        }
    }

    /// A handler that needs bytes from the object store runs again when they are here, `DOWNLOADS_MAX` times at most.
    fn run_on_worker(&self, (request, reply): (Request, Reply), audit: Option<AuditLine>) {
        let (owner, bytes, dispatch) = (request.caller.number(), request.bytes(), self.clone());
        let refused = self.parts.workers.try_do(owner, bytes, (request, reply), move |(request, reply)| {
            let row = dispatch.parts.table.find(request.command.code);
            let Some(Row { run: Run::Worker(handler), .. }) = row else { return };
            let answer = handler(&request);
            if let Some(download) = answer
                .as_ref()
                .err()
                .and_then(BrokerError::download)
                .filter(|_| request.repeats < DOWNLOADS_MAX)
            {
                let request = Request { repeats: request.repeats + 1, ..request };
                let (ended, there) = (download.ended(), dispatch.clone());
                dispatch.runtime.spawn(of_process(async move {
                    ended.await;
                    there.run_on_worker((request, reply), audit);
                }));
                return;
            }
            audit.iter().for_each(|line| line.write(&answer));
            reply.answer_to(&request, answer);
        });
        if let Err((_, reply)) = refused {
            reply.answer(Err(BrokerError::Log(LogError::Busy)));
        }
    }
}

//! Dispatches requests of any protocol: looks up the handler, has the [`RequestGate`] admit the request, and runs it locally
//! or forwards it to the leader.
//!
//! Invariant: a request that arrives while there is no leader is *parked*: it waits for one, until a deadline. A *fence* is a
//! read barrier, which confirms that this broker still leads.

mod endpoint_call;
pub(crate) mod endpoint_link;
mod remoting_endpoint;

use std::sync::Arc;
use std::time::Instant;

use daemon::Tasks;
use futures_util::future::BoxFuture;
use protocol::trireme_fields;
use runtime::{BlockingPool, Runtime, inherit_simulated_process};
use store::PendingDownload;
use tokio::runtime::Handle;

use super::audit::AuditLine;
use super::cancellation::Cancellations;
use super::downloads::{DOWNLOADS_MAX, pending_download};
use super::forwarder::Forwarder;
use super::gate::{RequestGate, ServedBy};
use super::guard::RequestGuard;
use super::handler_spec::{
    Access, FollowerPolicy, ForwardPolicy, HandlerSpec, Request, Runner, WorkerOutcome,
};
use super::latency::RpcLatency;
use super::parked_request::ParkedRequest;
use super::reply::{HandlerResult, Reply};
use super::table::RequestTable;
use super::task_limiter::{TaskLimiter, TaskPermit};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{BrokerLog, FENCE_TIMEOUT, LogError};
use crate::stats::RefusalRecorder;

pub(crate) struct DispatcherParts {
    pub(crate) broker: Arc<str>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
    pub(crate) table: RequestTable,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) forwarder: Arc<Forwarder>,
    /// Authenticates and authorizes each request first.
    pub(crate) guard: Option<Arc<dyn RequestGuard>>,
    /// Threads for requests that may wait for a disk.
    pub(crate) workers: Arc<BlockingPool>,
    /// Measures how long requests take, if the metrics page is served.
    pub(crate) latency: Option<Arc<RpcLatency>>,
    /// Records refused requests, for diagnostics and metrics.
    pub(crate) refusals: Arc<RefusalRecorder>,
    pub(crate) on_closed: Box<dyn Fn(u64) + Send + Sync>,
}

/// Serves the requests of one broker. Clones share their state.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    pub(super) parts: Arc<DispatcherParts>,
    gate: Arc<RequestGate>,
    /// Runs asynchronous handlers.
    runtime: Handle,
    task_limiter: Arc<TaskLimiter>,
    /// The cancel flags of forwarded requests.
    pub(super) cancellations: Arc<Cancellations>,
}

impl std::fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dispatcher").field("task_limiter", &self.task_limiter).finish_non_exhaustive()
    }
}

impl Dispatcher {
    /// Must be called on the runtime that serves connections.
    pub(crate) fn new(parts: DispatcherParts) -> Self {
        let gate = RequestGate {
            broker: Arc::clone(&parts.broker),
            config: Arc::clone(&parts.config),
            log: Arc::clone(&parts.log),
            guard: parts.guard.clone(),
        };
        let cancellations = Arc::clone(parts.table.cancellations());
        let (parts, gate) = (Arc::new(parts), Arc::new(gate));
        Self { parts, gate, runtime: Handle::current(), task_limiter: Arc::default(), cancellations }
    }

    pub(crate) fn start(&self, tasks: &Tasks) {
        let (dispatcher, forwarder) = (self.clone(), Arc::clone(&self.parts.forwarder));
        if forwarder.is_enabled() {
            let (finder, closer) = (Arc::clone(&forwarder), Arc::clone(&forwarder));
            tasks.spawn("stalled leaders", |shutdown| async move {
                tokio::select! {
                    biased;
                    () = shutdown.requested() => {}
                    () = finder.find_leader_while_stalled() => {}
                    () = closer.disconnect_replaced_leaders() => {}
                }
            });
        }
        if let Some(guard) = self.parts.guard.clone().filter(|_| forwarder.is_enabled()) {
            let dispatcher = self.clone();
            tasks.spawn_until_stopped("leader's users", async move {
                loop {
                    guard.refresh(dispatcher.forwarder()).await;
                    dispatcher.forwarder().release_parked(|parked| dispatcher.serve_parked(parked));
                }
            });
        }
        tasks.spawn_until_stopped("requests without a leader", async move {
            forwarder.serve_parked(move |parked| dispatcher.serve_parked(parked)).await
        });
    }

    /// Refuses the requests that wait for a leader. A gRPC caller owns its endpoint, which would keep a stopped broker in memory.
    pub(crate) fn refuse_parked(&self) {
        self.parts.forwarder.release_parked(super::forwarder::refuse);
    }

    pub(crate) fn forwarder(&self) -> &Forwarder {
        &self.parts.forwarder
    }

    pub(crate) fn refusals(&self) -> &RefusalRecorder {
        &self.parts.refusals
    }

    pub(crate) fn client_closed(&self, connection_id: u64) {
        self.parts.forwarder.closed(connection_id);
        (self.parts.on_closed)(connection_id);
    }

    pub(super) fn serve(&self, request: Request, mut reply: Reply) {
        reply.set_refusal_recorder(&self.parts.refusals);
        let Some(spec) = self.parts.table.find(request.command.code) else {
            let error = BrokerError::CodeUnsupported(request.command.code);
            return reply.respond_to(&request, Err(error));
        };
        self.admit(spec, request, reply, None);
    }

    /// Has the gate admit a request, and serves it. `deadline` is set if the request has already waited for the guard.
    fn admit(&self, spec: &HandlerSpec, mut request: Request, reply: Reply, deadline: Option<Instant>) {
        let has_waited =
            deadline.is_some_and(|deadline| self.parts.forwarder.has_waited_half_timeout(deadline));
        match self.gate.admit(spec, &request, has_waited) {
            Ok(Some(served_by)) => {
                // While the request waited, its client may have sent a newer one elsewhere.
                if deadline.is_some() {
                    request.command.ext_fields.insert(trireme_fields::MAY_BE_STALE, "true");
                }
                let reply = self.prepare_reply(spec, &request, reply);
                self.serve_or_forward(served_by, spec, request, reply, deadline);
            }
            // The guard needs the leader's users first. The forwarder only parks a request that is not admitted.
            Ok(None) => {
                let policy = ForwardPolicy { is_admitted: false, ..spec.forward_policy() };
                self.parts.forwarder.forward(request, reply, policy, deadline);
            }
            Err(error) => reply.respond_to(&request, Err(error)),
        }
    }

    /// Serves a sub-request of an admitted request, and discards the response.
    fn serve_admitted(&self, request: Request) {
        if let Some(spec) = self.parts.table.find(request.command.code) {
            let (served_by, reply) = (self.gate.served_by(spec, &request), Reply::discard(&request));
            self.serve_or_forward(served_by, spec, request, reply, None);
        }
    }

    fn serve_parked(&self, parked: ParkedRequest) {
        let ParkedRequest { request, reply, policy, deadline } = parked;
        let _entered = self.parts.log.delay_leader_transfer();
        match self.parts.table.find(request.command.code) {
            Some(spec) if !policy.is_admitted => self.admit(spec, request, reply, Some(deadline)),
            Some(spec) => {
                let served_by = self.gate.served_by(spec, &request);
                self.serve_or_forward(served_by, spec, request, reply, Some(deadline));
            }
            None => reply.respond(Err(BrokerError::Log(LogError::NotLeader { leader: None }))),
        }
    }

    /// Adds latency measurement to a reply, and retains the request in case it must be retried at another leader.
    fn prepare_reply(&self, spec: &HandlerSpec, request: &Request, reply: Reply) -> Reply {
        let reply =
            if let Some(latency) = &self.parts.latency { reply.with_latency_timer(latency) } else { reply };
        let can_retry_elsewhere = spec.access == Access::Change
            && matches!(spec.follower, FollowerPolicy::Forwards)
            && self.parts.forwarder.is_enabled();
        if can_retry_elsewhere {
            reply.with_leader_retry(&self.parts.forwarder, request, spec.forward_policy())
        } else {
            reply
        }
    }

    /// Serves a request here, or forwards it to the leader. `deadline` is set if it has already waited for a leader.
    fn serve_or_forward(
        &self,
        served_by: ServedBy,
        spec: &HandlerSpec,
        mut request: Request,
        reply: Reply,
        deadline: Option<Instant>,
    ) {
        let fence = match served_by {
            ServedBy::Here => return self.run(spec, request, reply),
            ServedBy::Leader => {
                spec.before_forwarding.iter().for_each(|before_forwarding| before_forwarding(&mut request));
                return self.parts.forwarder.forward(request, reply, spec.forward_policy(), deadline);
            }
            ServedBy::HereAfterFence(fence) => fence,
        };
        let (dispatcher, policy) = (self.clone(), spec.forward_policy());
        self.runtime.spawn(inherit_simulated_process(async move {
            let fence = tokio::time::timeout(FENCE_TIMEOUT, fence).await;
            let Some(reply) = reply.unless_cancelled(&request.caller) else { return };
            match fence {
                Ok(Ok(Ok(()))) => match dispatcher.parts.table.find(request.command.code) {
                    Some(spec) => dispatcher.run(spec, request, reply),
                    None => reply.respond(Err(BrokerError::CodeUnsupported(request.command.code))),
                },
                // The leadership check failed before the handler ran, so another leader can safely serve the request.
                Ok(_) => dispatcher.parts.forwarder.forward(request, reply, policy, deadline),
                Err(_) => reply.respond(Err(LogError::FenceTimeout.into())),
            }
        }));
    }

    fn run(&self, spec: &HandlerSpec, request: Request, mut reply: Reply) {
        // Takes the connection off the list of those that get only "no leader", and are eventually reset.
        self.parts.forwarder.unserved.record_served(&request);
        let audit = spec.audit.map(|describe| AuditLine::new(spec.code, describe, &request));
        match &spec.runner {
            Runner::Inline(handler) => {
                let result = handler(&request);
                audit.iter().for_each(|line| line.write(&result));
                reply.respond_to(&request, result);
            }
            Runner::Deferred(handler) => {
                if !spec.copies_names_only_on_refusal {
                    reply.copy_names_for_refusal(&request);
                }
                handler(request, reply);
            }
            Runner::Task(handler) => {
                let Some(permit) = self.task_limiter.try_acquire(request.caller.connection_id()) else {
                    return reply.respond(Err(BrokerError::Log(LogError::Busy)));
                };
                reply.copy_names_for_refusal(&request);
                self.spawn_task(permit, handler(request), reply, audit);
            }
            Runner::Worker(_) => self.run_on_worker(request, reply, audit),
        }
    }

    /// Awaits a handler in a task of its own, and responds from there.
    fn spawn_task(
        &self,
        permit: TaskPermit,
        task: BoxFuture<'static, HandlerResult>,
        reply: Reply,
        audit: Option<AuditLine>,
    ) {
        self.runtime.spawn(inherit_simulated_process(async move {
            let _permit = permit;
            let result = task.await;
            audit.iter().for_each(|line| line.write(&result));
            reply.respond(result);
        }));
    }

    /// Runs a handler on a worker thread, and responds from there unless the request has to wait.
    fn run_on_worker(&self, request: Request, reply: Reply, audit: Option<AuditLine>) {
        let (owner, bytes, dispatcher) = (request.caller.connection_id(), request.bytes(), self.clone());
        let refused =
            self.parts.workers.try_submit(owner, bytes, (request, reply), move |(request, reply)| {
                dispatcher.call_worker_handler(request, reply, audit);
            });
        if let Err((request, reply)) = refused {
            reply.respond_to(&request, Err(BrokerError::Log(LogError::Busy)));
        }
    }

    /// Must be called on a worker thread. A request that then has to wait takes a permit, like any other task.
    fn call_worker_handler(&self, request: Request, mut reply: Reply, audit: Option<AuditLine>) {
        let spec = self.parts.table.find(request.command.code);
        let Some(HandlerSpec { runner: Runner::Worker(handler), .. }) = spec else { return };
        let connection = request.caller.connection_id();
        let result = match handler(&request) {
            Ok(WorkerOutcome::Response(response)) => Ok(response),
            Ok(WorkerOutcome::Task(task)) => {
                if let Some(permit) = self.task_limiter.try_acquire(connection) {
                    reply.copy_names_for_refusal(&request);
                    return self.spawn_task(permit, task, reply, audit);
                }
                Err(BrokerError::Log(LogError::Busy))
            }
            Err(error) => match pending_download(&error) {
                Some(download) if request.download_retries < DOWNLOADS_MAX => {
                    if let Some(permit) = self.task_limiter.try_acquire(connection) {
                        return self.rerun_after(&download, permit, request, reply, audit);
                    }
                    Err(BrokerError::Log(LogError::Busy))
                }
                _ => Err(error),
            },
        };
        audit.iter().for_each(|line| line.write(&result));
        reply.respond_to(&request, result);
    }

    /// Runs a request on a worker thread again, after a download from tiered storage or a repair.
    fn rerun_after(
        &self,
        download: &PendingDownload,
        permit: TaskPermit,
        request: Request,
        reply: Reply,
        audit: Option<AuditLine>,
    ) {
        let request = Request { download_retries: request.download_retries + 1, ..request };
        let (ended, dispatcher) = (download.wait(), self.clone());
        self.runtime.spawn(inherit_simulated_process(async move {
            ended.await;
            drop(permit);
            dispatcher.run_on_worker(request, reply, audit);
        }));
    }
}

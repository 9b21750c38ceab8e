//! Request routing: one table maps each request code to its handler.
//!
//! Each feature has a function `handlers` that lists its codes, with the handler, where it runs, and what a follower
//! does with the request. Handlers decode the request, call a transport-independent function, and encode its result.

mod audit;
mod caller;
mod cancellation;
mod channel;
mod client_signature;
mod dispatcher;
mod downloads;
mod forwarder;
mod gate;
#[cfg(test)]
mod gate_tests;
mod guard;
mod handler_spec;
mod handshake;
pub(crate) mod health;
mod latency;
mod listeners;
mod parked_request;
mod refusal_cause;
mod refusal_kind;
pub(crate) mod remote_host_check;
mod replica_client;
mod reply;
mod response_size;
mod safe_failure;
mod table;
mod task_limiter;
mod transit_times;
mod wire_numbers;

pub(crate) use audit::{header_and_body, header_fields};
pub(crate) use caller::{Caller, Responder};
pub use channel::{ClientChannel, OnResponse};
pub(crate) use dispatcher::{Dispatcher, DispatcherParts, endpoint_link};
pub(crate) use downloads::{DOWNLOADS_MAX, download_for_store_error, pending_download, read_in_pool};
pub(crate) use forwarder::Forwarder;
pub(crate) use guard::{GuardDecision, RequestGuard};
pub(crate) use handler_spec::{Access, HandlerSpec, Request, Runner, WorkerOutcome, WorkerResult};
pub(crate) use latency::{RpcLatency, RpcOutcome};
pub(crate) use listeners::{ConnectionRouter, Listeners};
pub(crate) use refusal_cause::RefusalCause;
pub(crate) use replica_client::ReplicaClient;
pub(crate) use reply::{HandlerResult, Reply, refusal, success};
pub(crate) use response_size::{RECORD_BYTES_MAX, fits_response};
pub(crate) use table::RequestTable;
pub(crate) use wire_numbers::{queue_id, signed, signed_id, unsigned};

//! Requests: one table defines for each code which function serves it and how. All requests pass through it.
//!
//! Each feature brings its own rows: its folder has a function `rows` that names each request code once, with its handler,
//! where that runs, and what a follower does with the request. Handlers decode the request, call a function that knows
//! nothing of sockets, and encode its result.

mod audit;
mod call;
mod caller;
mod cause;
mod channel;
mod client_signature;
mod dispatch;
mod downloads;
pub(crate) mod endpoint_link;
mod forward;
mod gate;
#[cfg(test)]
mod gate_tests;
mod given_up;
mod guard;
mod latency;
mod leader_link;
mod link;
mod listeners;
mod numbers;
mod other_replicas;
mod parked;
mod refusal_kind;
mod remoting_endpoint;
mod reply;
mod response_size;
mod row;
mod safe_failure;
mod stalled_leader;
mod table;
mod travel_times;
mod unserved;
mod waiting;

pub(crate) use audit::{header_and_body, header_fields};
pub(crate) use caller::{Caller, Responder};
pub(crate) use cause::Cause;
pub use channel::{ClientChannel, OnAnswered};
pub(crate) use dispatch::{Dispatch, DispatchParts};
pub(crate) use downloads::{DOWNLOADS_MAX, download_for, read_in};
pub(crate) use forward::Forwarder;
pub(crate) use guard::{Admission, Guard};
pub(crate) use latency::{Outcome, RpcLatency};
pub(crate) use listeners::{Listeners, Router};
pub(crate) use numbers::{queue_id, signed, signed_id, unsigned};
pub(crate) use other_replicas::OtherReplicas;
pub(crate) use reply::{Answer, Reply, refusal, success};
pub(crate) use response_size::{RECORD_BYTES_MAX, fits_response};
pub(crate) use row::{Access, Request, Row, Run};
pub(crate) use table::RequestTable;

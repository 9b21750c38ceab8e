//! The consume path: pull, POP and lite consumers, the requests that long polling holds for them, their
//! offsets, and lookups of stored messages.

mod held;
pub(crate) mod lite;
pub(crate) mod offset_requests;
pub(crate) mod pop;
pub(crate) mod pull;
pub(crate) mod queries;

pub(crate) use offset_requests::{OffsetRequests, check_queue};

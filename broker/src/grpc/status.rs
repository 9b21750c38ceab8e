//! Maps errors and remoting response codes to the `Status` of RocketMQ's gRPC protocol.

use grpc::GrpcError;
use grpc::messages::{Code, Status};
use protocol::{Header, RemotingCommand, ResponseCode};

use crate::request::RefusalCause;

/// The result of a call, or its error status.
pub(super) type CallResult<T> = Result<T, Status>;

pub(super) fn refused<T>(code: Code, message: impl Into<String>) -> CallResult<T> {
    Err(Status::new(code, message))
}

/// The code of a request for a broker name that the cluster does not have.
pub(super) const UNKNOWN_BROKER: Code = Code::NotFound;

/// Replaces [`UNKNOWN_BROKER`] with `code`, which blames the field that named the broker.
pub(super) fn map_unknown_broker(code: Code, status: Status) -> Status {
    if status.code == UNKNOWN_BROKER as i32 { Status { code: code as i32, ..status } } else { status }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn over_budget(error: GrpcError) -> Status {
    Status::new(Code::TooManyRequests, error.to_string())
}

pub(super) fn response_header<H: Header>(response: &RemotingCommand) -> CallResult<H> {
    response.header().map_err(|error| Status::new(Code::InternalServerError, error.to_string()))
}

pub(super) fn to_status(result: CallResult<()>) -> Option<Status> {
    Some(result.err().unwrap_or_else(Status::ok))
}

/// The common status of several entries. Source: RocketMQ 5.5.0 `ResponseBuilder`, `SendMessageActivity`.
pub(super) fn common_status<'a>(mut entries: impl Iterator<Item = &'a Option<Status>>) -> Option<Status> {
    let first = entries.next()?.clone();
    let code = |status: &Option<Status>| status.as_ref().map(|status| status.code);
    if entries.all(|other| code(other) == code(&first)) {
        return first;
    }
    Some(Status::new(Code::MultipleResults, "the entries have different results"))
}

pub(super) fn status_from_response(response: &RemotingCommand) -> Status {
    let code = match RefusalCause::from_response(response) {
        Some(RefusalCause::Unauthenticated) => Code::Unauthorized,
        Some(RefusalCause::Forbidden) => Code::Forbidden,
        Some(RefusalCause::DelayTooLong) => Code::IllegalDeliveryTime,
        Some(RefusalCause::NoSuchMessage | RefusalCause::InvalidName) | None => {
            response.response_code().map_or(Code::InternalServerError, to_grpc_code)
        }
    };
    Status::new(code, response.remark.clone().unwrap_or_default())
}

/// Like [`status_from_response`], for a lite topic request. A topic or group without the lite attributes is a `BadRequest`.
pub(super) fn status_from_lite_response(response: &RemotingCommand, broker: &str) -> Status {
    let status = status_from_response(response);
    let is_refused =
        ResponseCode::InvalidParameter == response.code || ResponseCode::IllegalOperation == response.code;
    let code = if is_refused { Code::BadRequest as i32 } else { status.code };
    Status { code, message: format!("broker {broker}: {}", status.message) }
}

/// Whether a failure may clear without an operator. TopicNotFound does: that broker name is soon removed from the route.
pub(super) fn is_transient(status: &Status) -> bool {
    let transient =
        [Code::InternalServerError, Code::ProxyTimeout, Code::TooManyRequests, Code::TopicNotFound];
    transient.iter().any(|code| *code as i32 == status.code)
}

/// Source: RocketMQ 5.5.0 `ResponseBuilder`, without the codes that this endpoint never gets.
fn to_grpc_code(code: ResponseCode) -> Code {
    match code {
        ResponseCode::Success => Code::Ok,
        ResponseCode::SystemBusy | ResponseCode::PollingFull => Code::TooManyRequests,
        ResponseCode::RequestCodeNotSupported => Code::NotImplemented,
        ResponseCode::FlushDiskTimeout => Code::MasterPersistenceTimeout,
        ResponseCode::SlaveNotAvailable => Code::HaNotAvailable,
        ResponseCode::FlushSlaveTimeout => Code::SlavePersistenceTimeout,
        ResponseCode::NoPermission => Code::Forbidden,
        ResponseCode::TopicNotExist => Code::TopicNotFound,
        ResponseCode::SubscriptionGroupNotExist => Code::ConsumerGroupNotFound,
        ResponseCode::SubscriptionParseFailed => Code::IllegalFilterExpression,
        ResponseCode::LmqQuotaExceeded => Code::LiteTopicQuotaExceeded,
        ResponseCode::LiteSubscriptionQuotaExceeded => Code::LiteSubscriptionQuotaExceeded,
        _ => Code::InternalServerError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_one_result_share_its_status() {
        let [ok, busy] = [Code::Ok, Code::TooManyRequests].map(|code| Some(Status::new(code, "")));
        let common = |entries: &[Option<Status>]| common_status(entries.iter()).map(|status| status.code);
        assert_eq!(common(&[ok.clone(), ok.clone()]), Some(20000));
        assert_eq!(common(std::slice::from_ref(&busy)), Some(42900));
        assert_eq!(common(&[ok, busy]), Some(30000));
        assert_eq!(common(&[]), None);
    }
}

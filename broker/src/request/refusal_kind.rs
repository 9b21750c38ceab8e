//! Which responses are refusals that an operator should see, and of which kind (docs/adr/0064).
//!
//! An `Invalid` request can never succeed, a `Disallowed` one is forbidden by a setting or a permission, and a `Late` one is an
//! ack after its invisible time. `Login` covers authentication and authorization.

use auth::AuthError;
use diagnostics::RefusalKind;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};

use crate::error::{BrokerError, RecallRejection};

/// The kind of an error's response; `None` for an outcome that clients expect.
pub(super) fn for_error(request: i32, error: &BrokerError) -> Option<RefusalKind> {
    use AuthError::{Illegal, SubjectMissing, TooManyAttempts, UserExists, UserMissing};
    use BrokerError as Error;
    use RefusalKind::{Disallowed, Invalid, Late, Login, SendLimit, Transient, UnknownGroup, Unsupported};
    Some(match error {
        // This request arrived together with a failed login, whose own refusal says more.
        Error::Auth(TooManyAttempts) | Error::Account(TooManyAttempts) => return None,
        // Mistakes in an administrator's input.
        Error::Auth(UserExists | UserMissing | SubjectMissing(_) | Illegal(_)) => return None,
        Error::Auth(AuthError::OldPassword) => RefusalKind::OldPassword,
        Error::Auth(_) | Error::Account(_) => Login,
        Error::CodeUnsupported(_) => Unsupported,
        _ if !is_application_request(request) => return None,
        Error::Cancelled
        | Error::RecallRefused { reason: RecallRejection::Due | RecallRejection::Delivered } => {
            return None;
        }
        Error::SendLimit { .. } => SendLimit,
        // A heartbeat succeeds without the groups that cannot be created. Their consumers then get no list of members.
        Error::GroupUnknown { .. } | Error::GroupWithoutMembers { .. } => UnknownGroup,
        Error::PopOffsetUnknown { .. } | Error::LiteOffsetUnknown { .. } => Late,
        Error::Header(_)
        | Error::Body(_)
        | Error::Name(_)
        | Error::TimersDisabled
        | Error::TransactionRejected
        | Error::FilterUnsupported(_)
        | Error::LimitReached { .. } => Invalid,
        Error::SendsNotYetAccepted { .. }
        | Error::TransactionInvalid { .. }
        | Error::ReplyTargetMissing
        | Error::ReplyClientOffline { .. } => Disallowed,
        _ => match ResponseCode::from(error) {
            ResponseCode::Success | ResponseCode::QueryNotFound => return None,
            ResponseCode::TopicNotExist => RefusalKind::UnknownTopic,
            ResponseCode::MessageIllegal
            | ResponseCode::SubscriptionParseFailed
            | ResponseCode::FilterDataNotExist => Invalid,
            ResponseCode::NoPermission
            | ResponseCode::InvalidParameter
            | ResponseCode::IllegalOperation
            | ResponseCode::VersionNotSupported
            | ResponseCode::LmqQuotaExceeded
            | ResponseCode::LiteSubscriptionQuotaExceeded => Disallowed,
            _ => Transient,
        },
    })
}

/// The refusal kind and code of a response that was not built from an error. Skips responses relayed from the leader,
/// which recorded them, and requests that a former leader returns for a retry.
pub(super) fn for_response(request: i32, response: &RemotingCommand) -> Option<(RefusalKind, &'static str)> {
    let has = |field| response.ext_fields.contains(field);
    let refusal = match response.response_code()? {
        ResponseCode::Success if has(trireme_fields::WITHOUT_EFFECT) => (RefusalKind::Late, "WITHOUT_EFFECT"),
        code @ (ResponseCode::FlushDiskTimeout
        | ResponseCode::FlushSlaveTimeout
        | ResponseCode::SlaveNotAvailable
        | ResponseCode::ServiceNotAvailable
        | ResponseCode::PollingFull) => (RefusalKind::Transient, code.name()),
        _ => return None,
    };
    (is_application_request(request)
        && !has(trireme_fields::FORWARDED_TO)
        && !has(trireme_fields::NOT_LEADER))
    .then_some(refusal)
}

/// Whether producers and consumers make this request. A tool shows its refusals to the operator itself.
fn is_application_request(request: i32) -> bool {
    use RequestCode::*;
    RequestCode::try_from(request).is_ok_and(|code| {
        matches!(
            code,
            SendMessage
                | SendMessageV2
                | SendBatchMessage
                | SendReplyMessage
                | SendReplyMessageV2
                | EndTransaction
                | RecallMessage
                | HeartBeat
                | RelayHeartbeat
                | CheckClientConfig
                | GetConsumerListByGroup
                | QueryAssignment
                | LockBatchMq
                | QueryConsumerOffset
                | UpdateConsumerOffset
                | PullMessage
                | LitePullMessage
                | ConsumerSendMsgBack
                | PopMessage
                | PopLiteMessage
                | Notification
                | AckMessage
                | BatchAckMessage
                | ChangeMessageInvisibleTime
                | ForwardToDeadLetters
                | LiteSubscriptionCtl
        )
    })
}

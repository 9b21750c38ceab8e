//! How to fail a request for client libraries that mishandle errors (docs/design/replication.md#requests-in-flight).
//!
//! The choice depends only on the request, because a starting broker refuses requests before it has its handlers.
//!
//! Invariant: only the broker with the client's connection applies it. A follower gets the leader's real response.

use protocol::header::QueryConsumerOffsetResponseHeader;
use protocol::{LanguageCode, RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use remoting::Connection;

use super::refusal_cause::RefusalCause;

/// Source: RocketMQ `MQVersion.V5_0_0`.
const JAVA_5: i32 = 413;
/// Clients read -1 as "no offset", and this as "retry". Source: `RemoteBrokerOffsetStore::readOffset` in C++.
const OFFSET_UNREADABLE: i64 = -2;

/// A remoting client that misreads some errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientLibrary {
    Java4,
    Go,
    Cpp,
}

impl ClientLibrary {
    fn from_request(request: &RemotingCommand) -> Option<Self> {
        match request.language {
            // A gRPC endpoint sends its client's language with our version.
            _ if request.version == protocol::VERSION => None,
            LanguageCode::Java if request.version < JAVA_5 => Some(Self::Java4),
            LanguageCode::Go => Some(Self::Go),
            LanguageCode::Cpp => Some(Self::Cpp),
            _ => None,
        }
    }
}

/// What a client gets when its request has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SafeFailure {
    /// The error.
    Error,
    /// No response, unless the failure is permanent. The client repeats the request after its timeout.
    Silence,
    /// No response if the broker is unavailable or busy; otherwise the error.
    SilenceIfUnavailable,
    /// A success with [`OFFSET_UNREADABLE`].
    NegativeOffset,
}

impl SafeFailure {
    /// The client libraries that must not get an error for this request, each with what it gets instead.
    pub(super) fn library_overrides(code: RequestCode) -> &'static [(ClientLibrary, Self)] {
        match code {
            // The Go client treats any response as a success, and commits past the message.
            RequestCode::ConsumerSendMsgBack => &[(ClientLibrary::Go, Self::Silence)],
            // Both treat any error as "no offset", and skip to the end of the queue. C++ does so after a timeout too.
            RequestCode::QueryConsumerOffset => {
                &[(ClientLibrary::Java4, Self::Silence), (ClientLibrary::Cpp, Self::NegativeOffset)]
            }
            // The Go client treats any error as a group without members, and drops its queues.
            RequestCode::GetConsumerListByGroup => &[(ClientLibrary::Go, Self::SilenceIfUnavailable)],
            _ => &[],
        }
    }

    pub(super) fn for_request(request: &RemotingCommand) -> Self {
        let listed = ClientLibrary::from_request(request).and_then(|library| {
            Self::library_overrides(request.request_code()?).iter().find(|(listed, _)| *listed == library)
        });
        match listed {
            Some((_, failure)) if !request.ext_fields.contains(trireme_fields::FORWARDED_BY) => *failure,
            _ => Self::Error,
        }
    }

    /// Sends a response, or what replaces it if it is a failure.
    pub(super) fn respond(self, connection: &Connection, response: RemotingCommand) {
        use ResponseCode::{QueryNotFound, ServiceNotAvailable, Success, SystemBusy};
        match (self, response.response_code()) {
            (Self::Error, _) | (_, Some(Success | QueryNotFound)) => connection.send(response),
            (Self::Silence, _) if is_permanent(&response) => connection.send(response),
            (Self::Silence, _) | (Self::SilenceIfUnavailable, Some(ServiceNotAvailable | SystemBusy)) => {
                // Sends no bytes, but the connection stops counting the request as pending.
                connection.send_encoded(|_| {})
            }
            (Self::SilenceIfUnavailable, _) => connection.send(response),
            (Self::NegativeOffset, _) => {
                let header = QueryConsumerOffsetResponseHeader { offset: OFFSET_UNREADABLE };
                connection.send(RemotingCommand { code: Success.number(), ..response }.with_header(&header))
            }
        };
    }
}

/// Whether no retry of the request can succeed. A missing permission or group does not count: an operator can add it.
fn is_permanent(response: &RemotingCommand) -> bool {
    ResponseCode::MessageIllegal == response.code
        || matches!(
            RefusalCause::from_response(response),
            Some(RefusalCause::NoSuchMessage | RefusalCause::InvalidName)
        )
}

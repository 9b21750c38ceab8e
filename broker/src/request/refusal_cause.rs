//! Causes of refusals that RocketMQ's response codes do not tell apart. They travel in a field of the response, so that an endpoint
//! of another protocol, in any process, chooses its status without guessing.

use auth::AuthError;
use protocol::RemotingCommand;

use crate::error::{BrokerError, TimerRejection};

const FIELD: &str = "refusalCause";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalCause {
    /// The client has not authenticated.
    Unauthenticated,
    /// The client is authenticated, but is missing a permission.
    Forbidden,
    /// The message that the request names is not at that position on this broker.
    NoSuchMessage,
    /// The request needs a topic or group whose name is invalid.
    InvalidName,
    /// The delivery time is further ahead than the broker allows.
    DelayTooLong,
}

impl RefusalCause {
    const ALL: [Self; 5] =
        [Self::Unauthenticated, Self::Forbidden, Self::NoSuchMessage, Self::InvalidName, Self::DelayTooLong];

    pub(crate) fn from_response(response: &RemotingCommand) -> Option<Self> {
        let name = response.ext_fields.get(FIELD)?;
        Self::ALL.into_iter().find(|cause| cause.name() == name)
    }

    pub(super) fn add_to_response(error: &BrokerError, response: &mut RemotingCommand) {
        if let Some(cause) = Self::from_error(error) {
            response.ext_fields.insert(FIELD, cause.name());
        }
    }

    fn from_error(error: &BrokerError) -> Option<Self> {
        use AuthError::{NoAccessKey, NoUser, TooManyAttempts, UserDisabled};
        match error {
            BrokerError::Auth(error) | BrokerError::Account(error) => {
                let is_unknown = matches!(error, NoUser | NoAccessKey | UserDisabled(_) | TooManyAttempts);
                Some(if is_unknown || error.is_wrong_credential() {
                    Self::Unauthenticated
                } else {
                    Self::Forbidden
                })
            }
            BrokerError::TransactionInvalid { .. } | BrokerError::MessageMissing { .. } => {
                Some(Self::NoSuchMessage)
            }
            BrokerError::Name(_) => Some(Self::InvalidName),
            BrokerError::TimerIllegal { reason: TimerRejection::DelayTooLong { .. } } => {
                Some(Self::DelayTooLong)
            }
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Unauthenticated => "unauthenticated",
            Self::Forbidden => "forbidden",
            Self::NoSuchMessage => "noSuchMessage",
            Self::InvalidName => "invalidName",
            Self::DelayTooLong => "delayTooLong",
        }
    }
}

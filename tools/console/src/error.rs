//! Errors of the console, and the HTTP status for each.

use admin::AdminError;
use admin::change::{ChangeError, PlanWarning};
use daemon::DaemonError;
use hyper::StatusCode;
use protocol::NameError;
use trireme_client::ClientError;

use crate::error_causes::{describe, explain};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConsoleError {
    /// A broker or name server failed or refused a request.
    #[error("{}", describe(.0))]
    Admin(#[from] AdminError),
    /// A broker name did not respond to a request that the page requires.
    #[error("{broker} did not respond: {}", describe(.source))]
    Unresponsive { broker: String, source: Box<AdminError> },
    /// A message could not be sent.
    #[error("{}", explain(.0))]
    Client(#[from] ClientError),
    /// The configuration, the signal handlers or a port could not be set up.
    #[error(transparent)]
    Daemon(#[from] DaemonError),
    /// The name of a topic or group is not valid.
    #[error("{}", invalid_name(.0))]
    InvalidName(#[from] NameError),
    #[error("cannot listen on {address}: {source}")]
    Bind { address: std::net::SocketAddr, source: std::io::Error },
    #[error("cannot start threads: {0}")]
    Threads(std::io::Error),
    /// The console would listen on a public address without a users file, so anyone could make changes.
    #[error("{address} is reachable from other hosts: set usersFile, or set openToAll=true")]
    PublicWithoutUsers { address: std::net::SocketAddr },
    #[error("the console is unhealthy: {reason}")]
    Unhealthy { reason: String },
    /// The users file cannot be read, created or parsed.
    #[error("{path}: {reason}")]
    UsersFile { path: String, reason: String },
    /// No such page or endpoint.
    #[error("{path} not found")]
    NoSuchPath { path: String },
    /// A request parameter is missing or invalid.
    #[error("{name} is missing or invalid")]
    InvalidParameter { name: &'static str },
    /// The topic, group or message does not exist.
    #[error("{what} {name} does not exist")]
    NotFound {
        /// The kind of resource.
        what: &'static str,
        name: String,
    },
    /// No broker that responds has the topic or group.
    #[error("{} did not respond, and no other broker has the {what} {name}", .down.join(", "))]
    ResourceUnavailable {
        /// The kind of resource.
        what: &'static str,
        name: String,
        /// The unresponsive broker names, which may have the resource.
        down: Vec<String>,
    },
    /// No broker that responds has the message.
    #[error("message {id} was not found, but it may be on a broker that is down: {}", .down.join(", "))]
    MessageUnavailable {
        id: String,
        /// The broker names that are down.
        down: Vec<String>,
    },
    /// A message that a page sends is invalid.
    #[error("cannot send the message: {reason}")]
    InvalidMessage { reason: String },
    /// The last poll of the brokers is too old to be shown.
    #[error("the state of the brokers is unknown, because the console's poll of them is overdue")]
    PollOverdue,
    /// An offset reset did not reach every broker name.
    #[error("the offsets were reset in {queues} queues, but not on {}: {reason}. Repeat the reset later", .missed.join(", "))]
    ResetIncomplete {
        /// The number of queues that were reset.
        queues: usize,
        /// The broker names that were not reset.
        missed: Vec<String>,
        /// The error of one missed broker name.
        reason: String,
    },
    /// The messages with one key do not fit into one response.
    #[error("the messages with this key have more than {bytes_max} bytes: download them one by one")]
    DownloadTooLarge { bytes_max: usize },
    /// The request body is too long, is not JSON, or is missing a field.
    #[error("malformed request: {0}")]
    MalformedBody(String),
    /// The memory budget for requests is exhausted.
    #[error("the console is busy with other changes; try again")]
    Busy,
    /// The request comes from a page of another site, or its `Host` is not a name of this console.
    #[error("refused: {0}")]
    ForeignOrigin(&'static str),
    /// The browser has no session.
    #[error("sign in first")]
    SignedOut,
    #[error("wrong user name or password")]
    WrongPassword,
    /// The user name has used up its attempts. The password was not checked.
    #[error("too many failed sign-ins for this user name; try again in {seconds} s")]
    TooManyAttempts {
        /// The time until the next allowed attempt.
        seconds: u64,
    },
    /// The change is invalid, or conflicts with the brokers' state.
    #[error(transparent)]
    Change(ChangeError),
    /// The change has warnings that the user has not confirmed. Nothing was changed.
    #[error("the change needs a confirmation: {}", Vec::from_iter(.warnings.iter().map(|one| one.text.as_str())).join(". "))]
    Unconfirmed { warnings: Vec<PlanWarning> },
    /// The change would lock the console out.
    #[error(
        "the console signs its requests as {name}, and would lose its access: make this change with mqadmin"
    )]
    LocksOutConsole { name: String },
    /// The change affects the user with which the brokers sign their own requests.
    #[error(
        "{broker} signs its requests to other servers as {name} (innerClientAuthenticationCredentials): give the brokers another \
         user first, or make this change with mqadmin"
    )]
    LocksOutBrokers {
        name: String,
        /// A broker that signs as this user.
        broker: String,
    },
    /// The ACL rule that a form shows no longer exists.
    #[error("no broker that responds has a permission of user {user} for {resource}")]
    AclRuleNotFound { user: String, resource: String },
    /// A change did not reach every broker.
    #[error("{}: {reason}", describe_partial_change(.applied, .failed))]
    Incomplete {
        /// The brokers that applied the change.
        applied: Vec<String>,
        /// The brokers that did not apply the change.
        failed: Vec<String>,
        /// The error of the first failed broker.
        reason: String,
    },
    /// This user, or this console, is read-only.
    #[error("the console is read-only, or this user may not make changes")]
    ReadOnly,
    /// The user has the `observer` role, and the endpoint needs a higher one.
    #[error("this user is an observer, who sees topics, lag and clients, but no messages, settings or users")]
    DeniedToObserver,
    /// The user named by the sign-on proxy is not in the users file.
    #[error(
        "the sign-on proxy has named the user {name:?}, who has no role here: add a line to the console's usersFile"
    )]
    UnlistedUser { name: String },
}

/// Rewords the error for an invalid character, for which RocketMQ shows a regular expression.
fn invalid_name(error: &NameError) -> String {
    match error {
        NameError::Characters { what } => {
            format!(
                "a {what} name may contain only the letters A to Z and a to z, digits, and the symbols - _ % |"
            )
        }
        error => error.to_string(),
    }
}

fn describe_partial_change(applied: &[String], failed: &[String]) -> String {
    let (applied, failed) = (applied.join(", "), failed.join(", "));
    if applied.is_empty() {
        format!("the change was not applied on {failed}; repeat it later")
    } else {
        format!("the change was applied on {applied}, but not on {failed}; repeat it later")
    }
}

impl ConsoleError {
    /// Wraps the error of a request to `broker`. A network error has only an address, so the name is added.
    pub fn for_broker(broker: &str, error: AdminError) -> Self {
        if error.is_unavailable() {
            Self::Unresponsive { broker: broker.to_owned(), source: Box::new(error) }
        } else {
            Self::Admin(error)
        }
    }

    pub fn status(&self) -> StatusCode {
        match self {
            Self::Admin(AdminError::Redelivery { .. } | AdminError::DeadLettersLocked { .. }) => {
                StatusCode::CONFLICT
            }
            Self::InvalidMessage { .. } | Self::DownloadTooLarge { .. } => StatusCode::BAD_REQUEST,
            Self::Admin(_)
            | Self::Unresponsive { .. }
            | Self::Client(_)
            | Self::Change(ChangeError::NoBroker | ChangeError::RouteNotDeletable(_))
            | Self::Incomplete { .. } => StatusCode::BAD_GATEWAY,
            Self::PollOverdue | Self::ResetIncomplete { .. } => StatusCode::BAD_GATEWAY,
            Self::TooManyAttempts { .. } => StatusCode::TOO_MANY_REQUESTS,
            Self::Change(ChangeError::AlreadyExists { .. })
            | Self::Unconfirmed { .. }
            | Self::LocksOutConsole { .. }
            | Self::LocksOutBrokers { .. } => StatusCode::CONFLICT,
            Self::Change(ChangeError::NotFound { .. }) | Self::AclRuleNotFound { .. } => {
                StatusCode::NOT_FOUND
            }
            Self::Change(_) => StatusCode::BAD_REQUEST,
            Self::Busy | Self::ResourceUnavailable { .. } | Self::MessageUnavailable { .. } => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::NoSuchPath { .. } | Self::NotFound { .. } => StatusCode::NOT_FOUND,
            Self::InvalidName(_) | Self::InvalidParameter { .. } | Self::MalformedBody(_) => {
                StatusCode::BAD_REQUEST
            }
            Self::ForeignOrigin(_) | Self::ReadOnly | Self::DeniedToObserver | Self::UnlistedUser { .. } => {
                StatusCode::FORBIDDEN
            }
            Self::SignedOut | Self::WrongPassword => StatusCode::UNAUTHORIZED,
            Self::Daemon(_)
            | Self::Bind { .. }
            | Self::Threads(_)
            | Self::PublicWithoutUsers { .. }
            | Self::Unhealthy { .. }
            | Self::UsersFile { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

//! Errors of the console, and the HTTP status for each.

use admin::AdminError;
use admin::change::{ChangeError, PlanWarning};
use daemon::DaemonError;
use hyper::StatusCode;
use protocol::NameError;
use trireme_client::ClientError;

use crate::error_causes::{describe, explain};

/// An error of the console.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConsoleError {
    /// A broker or name server failed or refused a request.
    #[error("{}", describe(.0))]
    Admin(#[from] AdminError),
    /// A broker name did not respond to a request that the page cannot do without.
    #[error("{broker} did not respond: {}", describe(.source))]
    Unresponsive {
        /// The broker name.
        broker: String,
        /// The error of the request.
        source: Box<AdminError>,
    },
    /// A message could not be sent.
    #[error("{}", explain(.0))]
    Client(#[from] ClientError),
    /// Configuration, signals, the port.
    #[error(transparent)]
    Daemon(#[from] DaemonError),
    /// The name of a topic or group is not valid.
    #[error("{}", invalid_name(.0))]
    InvalidName(#[from] NameError),
    /// The port cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The address.
        address: std::net::SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// Threads cannot be started.
    #[error("cannot start threads: {0}")]
    Threads(std::io::Error),
    /// Without users, anyone on the network could change everything.
    #[error("{address} can be reached by others: name a usersFile, or set openToAll=true")]
    Unprotected {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// The health check failed.
    #[error("the console is unhealthy: {reason}")]
    Unhealthy {
        /// What is wrong.
        reason: String,
    },
    /// The file of users cannot be used.
    #[error("{path}: {reason}")]
    UsersFile {
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// No such page or request.
    #[error("{path} not found")]
    NoSuchPath {
        /// The path of the request.
        path: String,
    },
    /// A value of the request is missing or wrong.
    #[error("{name} is missing or invalid")]
    InvalidParameter {
        /// The name of the value.
        name: &'static str,
    },
    /// The topic, group or message does not exist.
    #[error("{what} {name} does not exist")]
    NotFound {
        /// Its kind.
        what: &'static str,
        /// Its name.
        name: String,
    },
    /// No broker that responds has the topic or group.
    #[error("{} did not respond, and no other broker has the {what} {name}", .down.join(", "))]
    ResourceUnavailable {
        /// Its kind.
        what: &'static str,
        /// Its name.
        name: String,
        /// The broker names that may have it.
        down: Vec<String>,
    },
    /// No broker that responds has the message.
    #[error("message {id} was not found, but it may be on a broker that is down: {}", .down.join(", "))]
    MessageUnavailable {
        /// Its id.
        id: String,
        /// The broker names that are down.
        down: Vec<String>,
    },
    /// A message that a page sends is invalid.
    #[error("cannot send the message: {reason}")]
    InvalidMessage {
        /// What is wrong with it.
        reason: String,
    },
    /// The last poll of the brokers is too old to be shown.
    #[error("the state of the brokers is unknown, because the console's poll of them is overdue")]
    PollOverdue,
    /// A reset did not reach every broker name.
    #[error("the offsets were reset in {queues} queues, but not on {}: {reason}. Repeat the reset later", .missed.join(", "))]
    ResetIncomplete {
        /// The number of queues that it reached.
        queues: usize,
        /// The other broker names.
        missed: Vec<String>,
        /// Why it missed one of them.
        reason: String,
    },
    /// The messages with one key do not fit into one response.
    #[error("the messages with this key have more than {bytes_max} bytes: download them one by one")]
    DownloadTooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// The body is too long, no JSON, or lacks something.
    #[error("malformed request: {0}")]
    MalformedBody(String),
    /// Requests in progress use all the memory that is set aside for them.
    #[error("the console is busy with other changes; try again")]
    Busy,
    /// The request comes from a page of another site, or its `Host` is not a name of this console.
    #[error("refused: {0}")]
    ForeignOrigin(&'static str),
    /// The browser has no session.
    #[error("sign in first")]
    SignedOut,
    /// Name or password is wrong.
    #[error("wrong user name or password")]
    WrongPassword,
    /// The user name has used up its attempts. The password was not checked.
    #[error("too many failed sign-ins for this user name; try again in {seconds} s")]
    TooManyAttempts {
        /// The time until its next attempt.
        seconds: u64,
    },
    /// The change is invalid, or does not fit what the brokers have.
    #[error(transparent)]
    Change(ChangeError),
    /// The change has warnings that the user has not confirmed. Nothing was changed.
    #[error("the change needs a confirmation: {}", Vec::from_iter(.warnings.iter().map(|one| one.text.as_str())).join(". "))]
    Unconfirmed {
        /// All its warnings.
        warnings: Vec<PlanWarning>,
    },
    /// The change would lock the console out.
    #[error(
        "the console signs its requests as {name}, and would lose its access: make this change with mqadmin"
    )]
    OwnUser {
        /// The name.
        name: String,
    },
    /// The change concerns the brokers' own access.
    #[error(
        "{broker} signs its requests to other servers as {name} (innerClientAuthenticationCredentials): give the brokers another \
         user first, or make this change with mqadmin"
    )]
    InnerUser {
        /// The user's name.
        name: String,
        /// A broker that uses it.
        broker: String,
    },
    /// The permission that a form shows is gone.
    #[error("no broker that responds has a permission of user {user} for {resource}")]
    NoPermission {
        /// The user's name.
        user: String,
        /// The resource.
        resource: String,
    },
    /// A change did not reach every broker.
    #[error("{}: {reason}", describe_partial_change(.applied, .failed))]
    Incomplete {
        /// The brokers that have it.
        applied: Vec<String>,
        /// The others.
        failed: Vec<String>,
        /// The error of the first of these.
        reason: String,
    },
    /// This user, or this console, is read-only.
    #[error("the console is read-only, or this user may not make changes")]
    ReadOnly,
    /// This user is an observer.
    #[error("this user is an observer, who sees topics, lag and clients, but no messages, settings or users")]
    ObserverOnly,
    /// The file of users lacks the user whom a sign-on proxy has named.
    #[error(
        "the sign-on proxy has named the user {name:?}, who has no role here: add a line to the console's usersFile"
    )]
    UnlistedUser {
        /// The name.
        name: String,
    },
}

/// RocketMQ's text for a wrong character is a regular expression.
fn invalid_name(error: &NameError) -> String {
    match error {
        NameError::Characters { what } => {
            format!(
                "a {what} name may contain only the letters A to Z and a to z, digits, and the signs - _ % |"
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
    /// The error of a request to this broker name. A network error has only an address, so the name is added to it.
    pub fn for_broker(broker: &str, error: AdminError) -> Self {
        if error.is_unavailable() {
            Self::Unresponsive { broker: broker.to_owned(), source: Box::new(error) }
        } else {
            Self::Admin(error)
        }
    }

    /// The status of the answer.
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
            | Self::OwnUser { .. }
            | Self::InnerUser { .. } => StatusCode::CONFLICT,
            Self::Change(ChangeError::NotFound { .. }) | Self::NoPermission { .. } => StatusCode::NOT_FOUND,
            Self::Change(_) => StatusCode::BAD_REQUEST,
            Self::Busy | Self::ResourceUnavailable { .. } | Self::MessageUnavailable { .. } => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::NoSuchPath { .. } | Self::NotFound { .. } => StatusCode::NOT_FOUND,
            Self::InvalidName(_) | Self::InvalidParameter { .. } | Self::MalformedBody(_) => {
                StatusCode::BAD_REQUEST
            }
            Self::ForeignOrigin(_) | Self::ReadOnly | Self::ObserverOnly | Self::UnlistedUser { .. } => {
                StatusCode::FORBIDDEN
            }
            Self::SignedOut | Self::WrongPassword => StatusCode::UNAUTHORIZED,
            Self::Daemon(_)
            | Self::Bind { .. }
            | Self::Threads(_)
            | Self::Unprotected { .. }
            | Self::Unhealthy { .. }
            | Self::UsersFile { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

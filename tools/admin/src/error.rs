//! What can go wrong between mqadmin and the servers. Commands add words of their own with `anyhow`.

use protocol::{BodyError, HeaderError, MessageError, RemotingCommand, ResponseCode};
use remoting::RemotingError;

/// Why a request to a server, or its answer, was of no use.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// No name server is given, neither with `-n` nor in the environment.
    #[error("no name server is given: use -n, or set NAMESRV_ADDR")]
    NoNameServer,
    /// The network failed.
    #[error(transparent)]
    Remoting(#[from] RemotingError),
    /// The peer answered with a code that is no success.
    #[error("{peer} answered {code} {name}: {remark}", name = response_code_name(*code))]
    Refused {
        /// The server that answered.
        peer: String,
        /// The response code.
        code: i32,
        /// Its text, on one line.
        remark: String,
    },
    /// The answer's body cannot be read.
    #[error("the response of {peer} is malformed: {source}")]
    Body {
        /// The server that answered.
        peer: String,
        /// What is wrong with it.
        source: BodyError,
    },
    /// The answer's header cannot be read.
    #[error("the response of {peer} is malformed: {source}")]
    Header {
        /// The server that answered.
        peer: String,
        /// What is wrong with it.
        source: HeaderError,
    },
    /// A message or an id cannot be read.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The name server knows no such cluster.
    #[error("cluster {cluster} is unknown to the name server; known: {known}")]
    ClusterUnknown {
        /// The name that was asked for.
        cluster: String,
        /// Those that exist.
        known: String,
    },
    /// No broker has the group, or its retry topic.
    #[error("group {group} is unknown: no broker has it, or the topic {retry_topic}")]
    GroupUnknown {
        /// The group's name.
        group: String,
        /// The topic that its first member would have made.
        retry_topic: String,
    },
    /// No broker that a name server lists has the message.
    #[error("no broker that the name server lists has the message {id}")]
    MessageUnknown {
        /// The id that says where it lies.
        id: String,
    },
    /// A message would not arrive at the group to which it should be redelivered.
    #[error("cannot redeliver to group {group}: {reason}")]
    Redelivery {
        /// The group's name.
        group: String,
        /// Why, and what to do instead.
        reason: String,
    },
    /// Another console or `mqadmin` holds the lock of a group's dead letters.
    #[error(
        "another console or mqadmin is resending the dead letters of group {group} on {broker}: try again when it has \
         finished. If it was killed, its lock expires within a minute"
    )]
    DeadLettersLocked {
        /// The group's name.
        group: String,
        /// The broker name.
        broker: String,
    },
    /// What a change would do cannot be found out.
    #[error("{reason}")]
    EffectUnknown {
        /// Why.
        reason: String,
    },
    /// No route leads to the broker.
    #[error("no address of broker {broker} is known")]
    BrokerUnknown {
        /// The broker's name.
        broker: String,
    },
}

impl AdminError {
    /// A refusal, with the remark's lines joined into one.
    pub(crate) fn refused(peer: &str, response: RemotingCommand) -> Self {
        let remark = response.remark.unwrap_or_default();
        let remark = remark.lines().map(str::trim).collect::<Vec<_>>().join(" ");
        Self::Refused { peer: peer.to_owned(), code: response.code, remark }
    }

    /// Whether the server did not respond or cannot respond now, so that its last response may still hold.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Remoting(_) | Self::BrokerUnknown { .. })
            || self.has_code(ResponseCode::SystemBusy)
            || self.has_code(ResponseCode::ServiceNotAvailable)
    }

    /// Whether the peer refused the user, or the lack of one.
    pub(crate) fn is_denial(&self) -> bool {
        matches!(self, Self::Refused { code, remark, .. } if auth::is_denial(*code, remark))
    }

    /// Whether the peer refused with this code.
    pub fn has_code(&self, expected: ResponseCode) -> bool {
        matches!(self, Self::Refused { code, .. } if *code == expected.number())
    }
}

fn response_code_name(code: i32) -> &'static str {
    ResponseCode::try_from(code).map_or("", ResponseCode::name)
}

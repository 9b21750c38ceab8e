//! The errors of a name server, and the one place that chooses the response codes.

use std::path::PathBuf;
use std::time::Duration;

use auth::AuthError;
use daemon::DaemonError;
use disk::DiskError;
use protocol::{BodyError, HeaderError, ResponseCode};
use raft_rules::ClaimObjection;
use remoting::RemotingError;
use runtime::account::write_permission_hint;

/// Why a name server does not start.
#[derive(Debug, thiserror::Error)]
pub enum NamesrvError {
    /// Configuration, logging, signals or the metrics endpoint.
    #[error(transparent)]
    Daemon(#[from] DaemonError),
    /// The port is taken, or the address does not belong to this machine.
    #[error(transparent)]
    Listen(#[from] RemotingError),
    /// The name server is local-only, but knows a Raft group with a remote replica, which it would refuse.
    #[error(
        "the Raft group {broker_name} has a replica at {address}, which is another machine, but a name server without users serves only \
         its own machine. {}. If that group is gone, delete {} and its backup",
        net::open_to_all_advice(),
        path.display()
    )]
    RemoteReplicaKnown {
        /// The group's name.
        broker_name: String,
        /// The replica's address.
        address: String,
        /// The file of the known groups.
        path: PathBuf,
    },
    /// The KV configuration cannot be read.
    #[error("kvConfigPath: {0}{advice}", advice = .0.write_permission_hint("kvConfigPath"))]
    KvUnreadable(DiskError),
    /// The KV configuration cannot be written.
    #[error("kvConfigPath={} is not writable: {source}{}", path.display(), write_permission_hint(source, "kvConfigPath"))]
    KvUnwritable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The thread that writes files, or the tokio runtime, cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// The longest name that a response echoes.
const ECHO_CHARS_MAX: usize = 512;

/// Truncates a name for a response: a peer may have sent megabytes.
pub(crate) fn truncate_name(name: &str) -> String {
    name.chars().take(ECHO_CHARS_MAX).collect()
}

/// Why a broker does not get its name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error texts document the variants and their fields")]
pub enum NameTaken {
    #[error(
        "the master at {address} runs under this name. Set another brokerName, or brokerRole=SLAVE with a brokerId above 0"
    )]
    MasterRunning { address: String },
    #[error(
        "a Raft group, or a master with a higher state version, runs under this name. Set another brokerName"
    )]
    Fenced,
    #[error(
        "a Raft group has messages under this name, and this master's store is empty. Set another brokerName, start that group, \
         or abandon its messages with mqadmin forgetBroker"
    )]
    OwnedByGroup,
    #[error(
        "this broker ran at the same time as the master at {address}, which may be restarting. It gets the name {} s after that \
         master has left, or after mqadmin forgetBroker",
        .wait.as_secs()
    )]
    AwaitingMaster { address: String, wait: Duration },
    #[error(
        "a newer store, at {address}, has messages that this store is missing. Fetch them if you need them, and then run mqadmin \
         forgetBroker while only this store runs. To fetch them, start the broker on that store, which may be hidden by a mount, \
         and consume or export them"
    )]
    Superseded { address: String },
    #[error(
        "this broker ran at the same time as the master at {address}, which is down now. Start that master, or abandon its messages \
         with mqadmin forgetBroker"
    )]
    Barred { address: String },
    #[error("this name server has just started, and waits a few seconds for the master that had the name")]
    Starting,
}

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request code does not exist, or is not served by name servers.
    #[error(" request type {0} not supported{advice}", advice = protocol::controller::advice_for_request(*.0))]
    CodeUnknown(i32),
    /// A header field is missing or wrong.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// The body cannot be read.
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The body does not have the checksum of the header.
    #[error("crc32 not match")]
    BodyCrc,
    /// A broker's first registration has a single topic, so it is a partial one. The full one must come first.
    #[error("register broker failed")]
    SingleTopic,
    /// The route table is full, or a name is too long.
    #[error("register broker failed, a limit of this name server is reached")]
    LimitExceeded,
    /// A non-leader reports an earlier generation of its Raft group (a restart from one store starts a new one). Only
    /// that replica knows whether it is catching up.
    #[error(
        "register broker failed: the group is in generation {known}, and this replica's log has reached generation {claimed}. A \
         replica that is copying the log registers when it has caught up; for any other, see mqadmin raftStatus"
    )]
    EarlierGeneration {
        /// The group's generation.
        known: u64,
        /// The replica's generation.
        claimed: u64,
    },
    /// The broker name belongs to another Raft group, or to a later generation.
    #[error(
        "register broker failed: this name server {objection}. mqadmin doctor says whether to run mqadmin forgetBroker -b {broker_name}"
    )]
    GroupRejected {
        /// The broker name.
        broker_name: String,
        /// Why the name server rejects the group.
        objection: ClaimObjection,
    },
    /// The broker name is reserved for another broker.
    #[error("the broker name {broker_name} is taken: {reason}")]
    NameTaken {
        /// The broker name.
        broker_name: String,
        /// Why the broker does not get the name.
        reason: NameTaken,
    },
    /// Another master is registered under the broker name. The registration is retried after probing that master.
    #[error("another master is registered under the broker name")]
    Contested {
        /// The connection of the registered master.
        connection: u64,
        /// The probe's timeout.
        timeout: Duration,
        /// Whether another name server already routes to the registering broker. If so, a registered master that refuses
        /// sends yields to it.
        is_serving: bool,
    },
    /// The name server waits for brokers to register.
    #[error("name server not ready")]
    NotReady,
    /// No broker holds the topic.
    #[error(
        "No topic route info in name server for the topic: {topic}\nSee https://rocketmq.apache.org/docs/bestPractice/06FAQ for further details."
    )]
    TopicUnknown {
        /// The topic.
        topic: String,
    },
    /// Topic lists are switched off.
    #[error("disable")]
    ListDisabled,
    /// No such key.
    #[error("No config item, Namespace: {namespace} Key: {key}")]
    KeyUnknown {
        /// The namespace.
        namespace: String,
        /// The key.
        key: String,
    },
    /// No such namespace.
    #[error("No config item, Namespace: {namespace}")]
    NamespaceUnknown {
        /// The namespace.
        namespace: String,
    },
    /// The KV configuration is full.
    #[error("the KV configuration is full")]
    KvFull,
    /// The configuration file is full.
    #[error("the configuration file is full")]
    ConfigFull,
    /// The key must not be changed.
    #[error("Can not update config in black list.")]
    ConfigForbidden,
    /// A configuration value is invalid.
    #[error(transparent)]
    ConfigInvalid(#[from] DaemonError),
    /// Too many changes wait for the disk.
    #[error("too many configuration changes are pending: try again")]
    WriteQueueFull,
    /// The caller does not have the permission.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The caller is on a machine that this name server does not serve.
    #[error(transparent)]
    OtherMachine(#[from] net::RemoteHostRefused),
    /// A change could not be written to the disk, and was not made.
    #[error(transparent)]
    NotPersisted(#[from] DiskError),
}

impl From<&RequestError> for ResponseCode {
    fn from(refusal: &RequestError) -> Self {
        match refusal {
            RequestError::CodeUnknown(_) => Self::RequestCodeNotSupported,
            RequestError::TopicUnknown { .. } => Self::TopicNotExist,
            RequestError::KeyUnknown { .. } | RequestError::NamespaceUnknown { .. } => Self::QueryNotFound,
            RequestError::ConfigForbidden | RequestError::Auth(_) | RequestError::OtherMachine(_) => {
                Self::NoPermission
            }
            RequestError::WriteQueueFull => Self::SystemBusy,
            RequestError::Header(_)
            | RequestError::Body(_)
            | RequestError::BodyCrc
            | RequestError::SingleTopic
            | RequestError::LimitExceeded
            | RequestError::EarlierGeneration { .. }
            | RequestError::GroupRejected { .. }
            | RequestError::NameTaken { .. }
            | RequestError::Contested { .. }
            | RequestError::NotReady
            | RequestError::ListDisabled
            | RequestError::KvFull
            | RequestError::ConfigFull
            | RequestError::ConfigInvalid(_)
            | RequestError::NotPersisted(_) => Self::SystemError,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The doctor shows the first 255 characters of a refusal.
    #[test]
    fn the_error_for_a_superseded_store_names_the_command_before_it_is_truncated() {
        let address = "mq-trireme-broker-0-0.mq-trireme-broker:10911";
        let text = format!("{address} has no route: {}", NameTaken::Superseded { address: address.into() });
        assert!(text[..255].contains("mqadmin forgetBroker"), "{text}");
    }
}

//! Keeps the consumers of two namespaces out of one group. A namespace separates neither topics nor groups here, so each would take
//! the other's messages.
//!
//! Always true: all members that share a group's messages and name a namespace name the same one. A client without a namespace is
//! never refused and refuses no other, so that tools work, and a deployment can add or remove a namespace.

use protocol::RemotingCommand;
use protocol::body::MessageModel;

use super::manager::Clients;
use super::registry::ClientRegistry;
use crate::error::BrokerError;

/// In any request: its client's namespace. Source: RocketMQ `MixAll.RPC_REQUEST_HEADER_NAMESPACE_FIELD`.
pub(crate) const NAMESPACE: &str = "ns";
/// So many bytes of a namespace are kept and compared.
const NAMESPACE_BYTES_MAX: usize = 255;

/// The namespace of a request's client; empty if it has none.
pub(super) fn namespace_of(command: &RemotingCommand) -> &str {
    truncate_namespace(command.ext_fields.get(NAMESPACE).unwrap_or_default())
}

/// The part of a namespace that is kept.
pub(crate) fn truncate_namespace(namespace: &str) -> &str {
    &namespace[..namespace.floor_char_boundary(NAMESPACE_BYTES_MAX)]
}

impl ClientRegistry {
    /// Refuses a consumer whose group has members of another namespace. Members that broadcast take nothing from each other.
    pub(super) fn check_namespace(&self, group: &str, namespace: &str) -> Result<(), BrokerError> {
        let Some(known) = self.consumer_group(group).filter(|_| !namespace.is_empty()) else { return Ok(()) };
        if known.settings.message_model == MessageModel::Broadcasting {
            return Ok(());
        }
        match known.members().find(|member| !member.namespace.is_empty()) {
            Some(member) if *member.namespace != *namespace => Err(BrokerError::NamespaceDiffers {
                group: group.to_owned(),
                own: namespace.to_owned(),
                other: member.namespace.to_string(),
            }),
            _ => Ok(()),
        }
    }
}

impl Clients {
    /// Refuses a consumer's request if its group has members of another namespace. Takes no lock for a client without one.
    pub(crate) fn check_namespace(&self, group: &str, command: &RemotingCommand) -> Result<(), BrokerError> {
        match namespace_of(command) {
            "" => Ok(()),
            namespace => self.read().check_namespace(group, namespace),
        }
    }
}

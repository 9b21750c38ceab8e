//! The push consumer that holds a popped message. The log records it with the delivery.

use protocol::header::PopMessageRequestHeader;
use serde::{Deserialize, Serialize};

use crate::client::Clients;

/// A hash of a client's id; 0 if the client did not name itself. All releases must compute the same one, because it is in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Holder(u64);

impl Holder {
    /// No client holds the message, and its last delivery does not count as an attempt. Earlier releases take this for a client,
    /// and count the attempt.
    pub(super) const SUSPENDED: Self = Self(u64::MAX);

    /// FNV-1a with 64 bits.
    pub(super) fn of(client_id: Option<&str>) -> Self {
        let add = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        client_id.map_or(Self(0), |id| Self(id.bytes().fold(0xcbf2_9ce4_8422_2325, add).max(1)))
    }

    /// Whether the client did not name itself.
    pub(super) fn is_unnamed(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this stands for a client.
    pub(super) fn is_client(self) -> bool {
        !self.is_unnamed() && self != Self::SUSPENDED
    }

    /// The id of the connected push consumer that this stands for. Other consumers do not name themselves when they pop. With users
    /// turned on, a gRPC endpoint puts the user before the id.
    pub(super) fn client_id(self, clients: &Clients, group: &str) -> Option<String> {
        let is_named = |name: &str| Self::of(Some(name)) == self;
        let clients = clients.read();
        let mut members = clients.consumer_group(group).filter(|_| self.is_client())?.members();
        let holder = members
            .find(|one| is_named(&one.client_id) || is_named(&format!("{}/{}", one.user, one.client_id)));
        holder.map(|client| client.client_id.to_string())
    }

    /// The consumer that a pop names.
    pub(super) fn of_pop(header: &PopMessageRequestHeader) -> Self {
        Self::of(header.held_by.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_is_the_same_in_all_releases() {
        let named = Holder::of(Some("host@7@1@abc"));
        assert_eq!(named, Holder::of(Some("host@7@1@abc")));
        assert_ne!(named, Holder::of(Some("host@7@1@abd")));
        assert_eq!(Holder::of(None), Holder::default());
        // Source: the reference implementation's vectors for "" and "a".
        assert_eq!(Holder::of(Some("")), Holder(0xcbf2_9ce4_8422_2325));
        assert_eq!(Holder::of(Some("a")), Holder(0xaf63_dc4c_8601_ec8c));
    }
}

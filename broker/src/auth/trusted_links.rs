//! Authenticates the connections over which the replicas of a Raft group forward requests.
//!
//! RocketMQ's signature covers all fields, and forwarding adds origin fields, so a forwarded request cannot carry a
//! second signature beside its client's. Instead the connection is authenticated: the leader sends a nonce, and the
//! follower signs it with the brokers' secret.

use std::collections::HashMap;
use std::net::SocketAddr;

use auth::{Challenge, KeyId, PeerPasswords, ProofPayload};
use data_encoding::BASE64;
use parking_lot::RwLock;
use runtime::Runtime;

#[derive(Debug)]
enum LinkState {
    /// The peer was sent this nonce to sign.
    Challenged(String),
    /// The peer has signed with this password, from this address.
    Trusted(KeyId, SocketAddr),
}

/// The connections that got a challenge.
#[derive(Debug, Default)]
pub(super) struct TrustedLinks {
    links: RwLock<HashMap<u64, LinkState>>,
}

impl TrustedLinks {
    /// The text that this connection has to sign. It stays the same until it is signed, and a trusted connection stays trusted.
    pub(super) fn challenge(&self, connection: u64, runtime: &Runtime) -> String {
        let mut links = self.links.write();
        if let Some(LinkState::Challenged(challenge)) = links.get(&connection) {
            return challenge.clone();
        }
        let challenge = Challenge::<16>::generate(|| runtime.random()).to_hex();
        links.entry(connection).or_insert_with(|| LinkState::Challenged(challenge.clone()));
        challenge
    }

    /// Trusts the connection if this is its signed challenge.
    pub(super) fn verify_proof(
        &self,
        connection: u64,
        peer: SocketAddr,
        proof: &str,
        accepted: &PeerPasswords,
    ) -> bool {
        let mut links = self.links.write();
        let signer = match links.get(&connection) {
            Some(LinkState::Trusted(..)) => return true,
            Some(LinkState::Challenged(challenge)) => {
                let mac = BASE64.decode(proof.as_bytes()).unwrap_or_default();
                accepted.signer(ProofPayload::Forwarding(challenge), &mac)
            }
            None => None,
        };
        if let Some(signer) = signer {
            links.insert(connection, LinkState::Trusted(signer, peer));
        }
        signer.is_some()
    }

    /// The password and the address of each trusted peer.
    pub(super) fn trusted(&self) -> Vec<(KeyId, SocketAddr)> {
        let signer = |link: &LinkState| match link {
            LinkState::Trusted(key, peer) => Some((*key, *peer)),
            LinkState::Challenged(_) => None,
        };
        self.links.read().values().filter_map(signer).collect()
    }

    /// Whether the peer is a broker of the group.
    pub(super) fn is_trusted(&self, connection: u64) -> bool {
        matches!(self.links.read().get(&connection), Some(LinkState::Trusted(..)))
    }

    pub(super) fn closed(&self, connection: u64) {
        if !self.links.read().is_empty() {
            self.links.write().remove(&connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use auth::Credentials;

    use super::*;

    #[test]
    fn a_client_that_knows_the_secret_is_trusted_on_this_connection_only() {
        let (links, runtime) = (TrustedLinks::default(), Runtime::simulated(1, 0));
        let accepted = ["first", "secret"].map(|password| Credentials::new("broker", password));
        let peer = ([10, 0, 0, 1], 1).into();
        let prove = |connection, proof: &str| {
            links.verify_proof(connection, peer, proof, &PeerPasswords(accepted.to_vec()))
        };
        let challenge = links.challenge(7, &runtime);
        assert_eq!(links.challenge(7, &runtime), challenge);
        let sign =
            |password: &Credentials| BASE64.encode(&ProofPayload::Forwarding(&challenge).sign(password));
        let proof = sign(&accepted[1]);
        assert!(!prove(7, &sign(&Credentials::new("broker", "guess"))) && !links.is_trusted(7));
        assert!(!prove(8, &proof));
        assert_ne!(links.challenge(8, &runtime), challenge);
        assert!(!prove(8, &proof), "a proof that was overheard is worth nothing elsewhere");
        assert!(prove(7, &proof) && links.is_trusted(7) && !links.is_trusted(8));
        assert_eq!(links.trusted(), [(accepted[1].key_id(), peer)]);
        links.challenge(7, &runtime);
        assert!(links.is_trusted(7), "another challenge takes no trust back");
        links.closed(7);
        assert!(!links.is_trusted(7));
    }
}

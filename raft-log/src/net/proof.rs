//! What a node needs to prove the group's secret, and to check its peers (docs/adr/0110-peers-prove-the-password.md). The crate
//! `auth` has the signatures, and `handshake` their frames.

use std::fmt::Display;
use std::net::SocketAddr;

use auth::{Challenge, Side, Statement, Transcript};
use runtime::Runtime;

use crate::config::GroupSecret;

/// Makes and checks the proofs of one node.
#[derive(Debug)]
pub(crate) struct Proofs {
    secret: GroupSecret,
    runtime: Runtime,
}

impl Proofs {
    pub(crate) fn new(secret: GroupSecret, runtime: Runtime) -> Self {
        Self { secret, runtime }
    }

    /// Whether this node refuses a peer without a proof.
    pub(crate) fn are_demanded(&self) -> bool {
        self.secret.is_needed
    }

    pub(crate) fn challenge(&self) -> Challenge<16> {
        Challenge::draw(|| self.runtime.random())
    }

    pub(crate) fn sign(&self, side: Side, transcript: Transcript<'_>) -> [u8; 20] {
        self.secret.passwords.sign(Statement::Replica(side, transcript))
    }

    pub(crate) fn accepts(&self, side: Side, transcript: Transcript<'_>, signature: &[u8]) -> bool {
        self.secret.passwords.agree_with(Statement::Replica(side, transcript), signature)
    }

    /// Tells the owner of a peer that did not prove the secret.
    pub(crate) fn report(&self, peer: SocketAddr, reason: &dyn Display) {
        if let Some(on_unproven) = &self.secret.on_unproven {
            on_unproven(peer, reason);
        }
    }
}

impl Default for Proofs {
    fn default() -> Self {
        Self::new(GroupSecret::default(), Runtime::system())
    }
}

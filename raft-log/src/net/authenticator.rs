//! Authenticates peers with the group's secret (docs/adr/0110-peers-prove-the-password.md). The crate `auth` has the
//! signatures, and `handshake` their frames.

use std::fmt::Display;
use std::net::SocketAddr;

use auth::{Challenge, HandshakeSide, HandshakeTranscript, ProofPayload};
use runtime::Runtime;

use crate::config::GroupSecret;

#[derive(Debug)]
pub(crate) struct PeerAuthenticator {
    secret: GroupSecret,
    runtime: Runtime,
}

impl PeerAuthenticator {
    pub(crate) fn new(secret: GroupSecret, runtime: Runtime) -> Self {
        Self { secret, runtime }
    }

    /// Whether this node refuses a peer without a proof.
    pub(crate) fn is_required(&self) -> bool {
        self.secret.is_auth_required
    }

    pub(crate) fn challenge(&self) -> Challenge<16> {
        Challenge::generate(|| self.runtime.random())
    }

    pub(crate) fn sign(&self, side: HandshakeSide, transcript: HandshakeTranscript<'_>) -> [u8; 20] {
        self.secret.passwords.sign(ProofPayload::Replica(side, transcript))
    }

    pub(crate) fn verify(
        &self,
        side: HandshakeSide,
        transcript: HandshakeTranscript<'_>,
        signature: &[u8],
    ) -> bool {
        self.secret.passwords.accepts(ProofPayload::Replica(side, transcript), signature)
    }

    pub(crate) fn report_failure(&self, peer: SocketAddr, reason: &dyn Display) {
        if let Some(on_auth_failure) = &self.secret.on_auth_failure {
            on_auth_failure(peer, reason);
        }
    }
}

impl Default for PeerAuthenticator {
    fn default() -> Self {
        Self::new(GroupSecret::default(), Runtime::system())
    }
}

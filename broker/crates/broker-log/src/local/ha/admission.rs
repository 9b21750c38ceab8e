//! Decides which slaves a master serves (docs/adr/0110-peers-prove-the-password.md).
//!
//! Invariant: with authentication on, a slave neither receives nor acknowledges log bytes before it is admitted.

use std::io::Result;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use auth::{AuthError, Challenge, Proof};
use config::Config;
use net::{ReadHalf, WriteHalf};
use runtime::Runtime;

use super::proof::{self, SlaveProof};
use super::slave_hosts::SlaveHosts;
use crate::LogOwner;

/// A RocketMQ slave cannot authenticate on the replication port, so the master waits this long for a signed request from its
/// host on the client port. Slaves fetch their master's metadata every 10 s, and drop an idle connection after 20 s.
const SIGNATURE_TIMEOUT: Duration = Duration::from_secs(15);

const UNSIGNED_MESSAGE: &str = "a slave has not authenticated, and has signed no request from this address: set its \
    innerClientAuthenticationCredentials, or add the address to haTrustedSlaves";

pub(super) struct SlaveAdmission {
    pub(super) config: Arc<Config>,
    pub(super) hosts: Arc<SlaveHosts>,
    pub(super) owner: Arc<dyn LogOwner>,
    pub(super) runtime: Runtime,
}

impl SlaveAdmission {
    /// Challenges a slave that offers to prove its password. Returns whether it is admitted.
    pub(super) async fn admits_by_proof(
        &self,
        reader: &mut ReadHalf,
        writer: &mut WriteHalf,
        from: SocketAddr,
    ) -> Result<bool> {
        let proof = proof::challenge(reader, writer, Challenge::generate(|| self.runtime.random())).await?;
        let checked = self.check(&proof, from.ip().to_canonical());
        match &checked {
            Ok(true) => {}
            Ok(false) => self.owner.on_peer_auth_failure(
                from,
                &"a slave signs as a user that is neither a super user nor an administrator",
            ),
            Err(error) => {
                self.owner.on_peer_auth_failure(from, &format_args!("a slave has wrong credentials: {error}"))
            }
        }
        let is_admitted = checked == Ok(true);
        proof::send_result(writer, is_admitted).await?;
        Ok(is_admitted)
    }

    pub(super) async fn admits_by_host(&self, from: SocketAddr) -> bool {
        let host = from.ip().to_canonical();
        let is_admitted = self.check(&SlaveProof::default(), host) == Ok(true)
            || tokio::time::timeout(SIGNATURE_TIMEOUT, self.hosts.wait_for_signature(host)).await.is_ok();
        if !is_admitted {
            self.owner.on_peer_auth_failure(from, &UNSIGNED_MESSAGE);
        }
        is_admitted
    }

    /// With an empty proof, only a slave that needs no password passes. `owner` is the broker, which has the accounts.
    fn check(&self, proof: &SlaveProof, host: IpAddr) -> std::result::Result<bool, AuthError> {
        if !self.config.peers_need_password() || self.config.store.ha_trusted_slaves.contains(host) {
            return Ok(true);
        }
        self.owner.admits_slave(&proof.user, Proof::Mac { text: &proof.text, mac: &proof.mac }, host)
    }
}

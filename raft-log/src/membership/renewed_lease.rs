//! The lease that a follower grants again to a leader that it had taken for dead.
//!
//! A follower that finds its leader's port closed makes openraft give up the leader's lease, and openraft does not renew it in that
//! term. If a firewall refused the probe and the leader lives, this follower would from then on support every election. So it keeps
//! the lease itself, by openraft's rules, as soon as it hears from that leader again.

use std::time::{Duration, Instant};

use disk::{Bug, planted};
use parking_lot::Mutex;

use crate::storage::vote::Vote;

/// The lease that openraft no longer keeps, if there is one.
#[derive(Debug, Default)]
pub(crate) struct RenewedLease(Mutex<Option<RevokedLease>>);

#[derive(Debug, Clone, Copy)]
struct RevokedLease {
    leader: Vote,
    timeouts: LeaseTimeouts,
    /// A message of the leader after this time renews the lease.
    renewed_from: Instant,
}

/// For how long after its leader's last message a follower holds back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseTimeouts {
    /// It grants no vote: the length of the lease.
    pub(crate) lease: Duration,
    /// It asks for no vote.
    pub(crate) election: Duration,
}

impl RenewedLease {
    /// Notes that this leader's process seems to have ended. Its last messages may still wait to be read, and renew nothing.
    pub(crate) fn revoke(&self, leader: Vote, timeouts: LeaseTimeouts, now: Instant) {
        *self.0.lock() = Some(RevokedLease { leader, timeouts, renewed_from: now + timeouts.lease });
    }

    /// Notes that the leader's machine does not answer: the election need not wait for its timeout.
    pub(crate) fn expire(&self, now: Instant) {
        if let Some(revoked) = &mut *self.0.lock() {
            revoked.renewed_from = now;
        }
    }

    /// The timeouts that count from `heard`, the time of the last message, if that has renewed the lease of the leader with this vote.
    pub(crate) fn timeouts(&self, leader: Option<Vote>, last_contact: Instant) -> Option<LeaseTimeouts> {
        let revoked = (*self.0.lock()).filter(|_| !planted(Bug::LeaseUnrenewed))?;
        (leader == Some(revoked.leader) && last_contact > revoked.renewed_from).then_some(revoked.timeouts)
    }
}

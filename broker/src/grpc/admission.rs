//! Whether a call is served: its own headers have to prove its user, before its request is decoded (docs/adr/0043).
//!
//! Always true:
//! - A call is admitted only if a broker has accepted the same user, signature and signed time within the last second. Brokers
//!   check each request of the call again.
//! - Guesses wait for their turn, and so does the right password among them: the time of a response does not tell it apart. A turn
//!   belongs to one user on one connection, and a client that has authenticated before has its own. So a client that guesses delays
//!   no other user, no other connection, and no client that is running.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use grpc::messages::{Code, Status};
use grpc::{Admission, Call, Need, Share};
use parking_lot::Mutex;

use super::authenticator::Authenticator;
use super::authorization::Claim;
use super::status::{Outcome, over_budget, refused};
use crate::client::CLIENT_ID_BYTES_MAX;

/// How long a broker's acceptance counts for calls with the same headers. Most clients sign a new time each second.
const PROVEN_FOR: Duration = Duration::from_secs(1);
/// The pause after a guess, once a host has failed too often under a user's name.
const GUESS_EVERY: Duration = Duration::from_millis(100);
/// How long a call waits for its turn. Clients give up after 3 s.
const TURN_WITHIN: Duration = Duration::from_secs(2);
/// The memory of a turn beside its texts.
const TURN_BYTES: usize = 256;

/// Admits the calls of one connection.
#[derive(Debug)]
pub(super) struct Admissions {
    /// `None` where clients need no user.
    authenticator: Option<Arc<Authenticator>>,
    peer: SocketAddr,
    turns: Mutex<Turns>,
}

#[derive(Debug, Default)]
struct Turns {
    /// For the calls that name the user who owns their client id, by client id.
    of_clients: HashMap<Box<str>, Arc<Turn>>,
    /// For all other calls, by user.
    of_users: HashMap<Box<str>, Arc<Turn>>,
    /// When those that are idle are dropped.
    prune_at: Option<Instant>,
}

/// Lets signatures be checked one after the other.
#[derive(Debug)]
struct Turn {
    queue: tokio::sync::Mutex<()>,
    state: Mutex<TurnState>,
    _share: Share,
}

#[derive(Debug, Default)]
struct TurnState {
    /// Set from the start of a check until one succeeds. A client that cancels its call does not get its next turn earlier.
    next_check_at: Option<Instant>,
    /// The call that was accepted last, and until when that counts.
    proven: Option<(Call, Instant, Share)>,
}

impl TurnState {
    fn proves(&self, call: &Call, now: Instant) -> bool {
        self.proven.as_ref().is_some_and(|(proven, until, _)| now < *until && proven.has_credentials_of(call))
    }
}

impl Admissions {
    pub(super) fn new(authenticator: Option<Arc<Authenticator>>, peer: SocketAddr) -> Self {
        Self { authenticator, peer, turns: Mutex::default() }
    }

    pub(super) fn admit(&self, call: &Call) -> Admission {
        let id = call.client_id().unwrap_or_default();
        if id.len() > CLIENT_ID_BYTES_MAX {
            let text = format!("x-mq-client-id has {} bytes; the limit is {CLIENT_ID_BYTES_MAX}", id.len());
            return Admission::Now(refused(Code::BadRequest, text));
        }
        let Some(authenticator) = &self.authenticator else { return Admission::Now(Ok(())) };
        let (mut turns, now) = (self.turns.lock(), authenticator.runtime.now());
        turns.prune(now);
        if turns.of_clients.get(id).is_some_and(|turn| turn.lets_pass(call, now)) {
            return Admission::Now(Ok(()));
        }
        let claim = Claim::of(call);
        if claim.access_key.is_empty() && authenticator.is_exempt(call) {
            return Admission::Now(authenticator.clients.insert(id, "", now));
        }
        let turn = if authenticator.clients.contains(&claim.access_key, id) {
            Turn::find_or_add(&mut turns.of_clients, id, call)
        } else {
            Turn::find_or_add(&mut turns.of_users, &claim.access_key, call)
        };
        drop(turns);
        let (authenticator, peer, call) = (Arc::clone(authenticator), self.peer, call.clone());
        let mut admission = async move { turn?.check(&authenticator, peer, call, claim).await }.boxed();
        // A broker in this process decides at once.
        (&mut admission).now_or_never().map_or_else(|| Admission::Later(admission), Admission::Now)
    }
}

impl Turns {
    fn prune(&mut self, now: Instant) {
        if self.prune_at.is_some_and(|at| now < at) {
            return;
        }
        self.prune_at = Some(now + PROVEN_FOR);
        for turns in [&mut self.of_clients, &mut self.of_users] {
            turns.retain(|_, turn| Arc::strong_count(turn) > 1 || turn.matters(now));
            turns.shrink_to(2 * turns.len() + 1);
        }
    }
}

impl Turn {
    fn find_or_add(turns: &mut HashMap<Box<str>, Arc<Self>>, name: &str, call: &Call) -> Outcome<Arc<Self>> {
        if let Some(turn) = turns.get(name) {
            return Ok(Arc::clone(turn));
        }
        let mut share = call.share();
        share.grow(TURN_BYTES + name.len(), Need::Urgent).map_err(over_budget)?;
        let turn = Arc::new(Self { queue: Default::default(), state: Mutex::default(), _share: share });
        turns.insert(name.into(), Arc::clone(&turn));
        Ok(turn)
    }

    /// Whether a call need not wait. While guesses wait it has to: they could be compared with the proven signature at any rate.
    fn lets_pass(&self, call: &Call, now: Instant) -> bool {
        let state = self.state.lock();
        state.next_check_at.is_none() && state.proves(call, now)
    }

    fn matters(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state
            .next_check_at
            .or_else(|| state.proven.as_ref().map(|(_, until, _)| *until))
            .is_some_and(|at| now < at)
    }

    async fn check(
        &self,
        authenticator: &Authenticator,
        peer: SocketAddr,
        call: Call,
        claim: Claim,
    ) -> Outcome<()> {
        let now = || authenticator.runtime.now();
        let Ok(_turn) = tokio::time::timeout(TURN_WITHIN, self.queue.lock()).await else {
            return refused(Code::Unauthorized, auth::AuthError::TooManyAttempts.to_string());
        };
        let pause = self.state.lock().next_check_at.map(|at| at.saturating_duration_since(now()));
        if let Some(pause) = pause.filter(|pause| !pause.is_zero()) {
            tokio::time::sleep(pause).await;
        }
        {
            let mut state = self.state.lock();
            if state.proves(&call, now()) {
                state.next_check_at = None;
                return Ok(());
            }
            state.next_check_at = Some(now() + GUESS_EVERY);
        }
        let outcome = authenticator.authenticate(&claim, peer).await;
        let mut state = self.state.lock();
        if let Err(status) = &outcome {
            let is_slowed = is_guess(&claim, status) && authenticator.note_guess(&claim, peer);
            state.next_check_at = Some(if is_slowed { now() + GUESS_EVERY } else { now() });
            return outcome;
        }
        state.next_check_at = None;
        authenticator.clients.insert(call.client_id().unwrap_or_default(), &claim.access_key, now())?;
        let mut share = call.share();
        state.proven =
            share.grow(call.bytes(), Need::Urgent).is_ok().then(|| (call, now() + PROVEN_FOR, share));
        Ok(())
    }
}

fn is_guess(claim: &Claim, status: &Status) -> bool {
    !claim.access_key.is_empty() && status.code == Code::Unauthorized as i32
}

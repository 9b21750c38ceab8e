//! What the name servers know of this replica's broker name, and what follows from it (docs/adr/0071).
//!
//! Always true: a replica neither votes nor founds a group before each name server has answered or failed to. A name server's last
//! answer stands while it cannot be reached.

use std::time::{Duration, Instant};

use raft_log::Status;
use raft_rules::{KnownGroup, Mark, Objection, Witness};

use super::name_server_answers::Heard;
use super::replica::RaftReplica;

/// A replica that finds a leader within this time was only starting, or in an election.
const REPORTED_AFTER: Duration = Duration::from_secs(3);

impl RaftReplica {
    /// Notes which group a name server knows under this broker name.
    pub fn note_known_group(&self, name_server: &str, known: Option<KnownGroup>) {
        let mut heard = self.name_servers.heard.lock();
        // The replica may have been stopped while the name server forgot.
        let has_lost = known.is_some_and(|group| {
            group.is_forgotten
                && heard.forgotten.insert(name_server.to_owned(), group) != known
                && self.log.last_entry().is_some_and(|last| group.is_ahead_of(self.group_identity(), last))
        });
        let known = known.filter(|group| !group.is_forgotten);
        let before = match known {
            Some(known) => heard.known.insert(name_server.to_owned(), known),
            None => heard.known.remove(name_server),
        };
        let was_awaited = heard.awaited.remove(name_server);
        // A name server may also have lost its disk.
        let is_gone = before.is_some() && known.is_none();
        if has_lost || (is_gone && self.witness(&heard) == Witness::Nothing && self.log.is_behind_witness()) {
            tracing::warn!(
                name_server,
                "the name servers no longer know of entries that this replica lacks; it votes without them"
            );
            if let Err(error) = self.log.accept_loss() {
                tracing::warn!(%error, "failed to record the loss; a restart would forget it");
            }
        }
        self.tell_log(&mut heard);
        if was_awaited || before != known {
            self.name_servers.changed.notify_one();
        }
    }

    /// Notes that a name server does not answer.
    pub fn note_silent_name_server(&self, name_server: &str) {
        let mut heard = self.name_servers.heard.lock();
        heard.awaited.remove(name_server);
        self.tell_log(&mut heard);
    }

    /// Drops the answers of the name servers that have left the configuration.
    pub fn keep_name_servers(&self, addresses: &[String]) {
        let mut heard = self.name_servers.heard.lock();
        heard.awaited.retain(|address| addresses.contains(address));
        heard.known.retain(|address, _| addresses.contains(address));
        self.tell_log(&mut heard);
    }

    fn witness(&self, heard: &Heard) -> Witness {
        if !heard.awaited.is_empty() {
            return Witness::Awaited;
        }
        let identity = self.claim().map(|claim| claim.identity);
        // A restored or imported store gets the name before it founds its group. The record of that is no earlier group.
        let is_own_claim =
            |known: &KnownGroup| Some(known.identity) == identity && known.committed == Mark::default();
        let known: Vec<KnownGroup> =
            heard.known.values().copied().filter(|known| !is_own_claim(known)).collect();
        KnownGroup::witness(&known, identity)
    }

    fn tell_log(&self, heard: &mut Heard) {
        let witness = self.witness(heard);
        if std::mem::replace(&mut heard.witness, witness) != witness {
            self.log.set_witness(witness);
        }
    }

    /// Judges the answers again, and logs a refusal. Returns whether this replica must not serve as a leader.
    pub(super) fn is_refused(&self, status: &Status, now: Instant) -> bool {
        let mut heard = self.name_servers.heard.lock();
        // The identity may have changed.
        self.tell_log(&mut heard);
        let refusal = self.refusal(&heard, status).filter(|_| status.ready || status.leader.is_none());
        let since = refusal.as_ref().map(|_| heard.refused_since.unwrap_or(now));
        let has_lasted = since.is_some_and(|since| now.saturating_duration_since(since) >= REPORTED_AFTER);
        let needs = refusal.filter(|_| has_lasted && status.outcast.is_none()).map(|(address, objection)| {
            format!("name server {address} {objection}. {}", objection.advice(&self.identity.broker))
        });
        if let Some(needs) = needs.as_ref().filter(|_| needs != heard.needs) {
            tracing::error!("{needs}");
        }
        (heard.refused_since, heard.needs) = (since, needs);
        since.is_some()
    }

    /// Whether this replica would be refused as a leader, whatever its log holds, while another one may serve.
    pub(super) fn lacks_name(&self) -> bool {
        let known: Vec<KnownGroup> = self.name_servers.heard.lock().known.values().copied().collect();
        KnownGroup::refuses_only(&known, self.group_identity())
    }

    /// The name server that keeps this replica from serving, voting or founding a group, and why.
    fn refusal(&self, heard: &Heard, status: &Status) -> Option<(String, Objection)> {
        let known: Vec<KnownGroup> = heard.known.values().copied().collect();
        let (at, objection) = match (self.claim_at(status), heard.witness) {
            (None, _) => (0, Objection::NameTaken { known: known.first()?.identity }),
            (_, Witness::Saw(committed)) if !status.ready && self.log.is_behind_witness() => (
                known.iter().position(|known| known.committed == committed)?,
                Objection::Behind { committed },
            ),
            (Some(claim), _) => KnownGroup::suspension(&known, &claim)?,
        };
        Some((heard.known.keys().nth(at)?.clone(), objection))
    }
}

//! What the name servers know of this replica's broker name, and what follows from it (docs/adr/0071).
//!
//! Always true: a replica neither votes nor founds a group before each name server has answered or failed to. A replica with an empty
//! store founds none while a name server knows of messages under its broker name.

use std::time::Duration;

use raft_log::Status;
use raft_rules::{Cause, KnownGroup, Objection, Standbys, Witness, diagnose};

use super::naming::Heard;
use crate::raft::replica::RaftReplica;

/// A name server that is silent for longer is not just restarting.
const GONE_AFTER: Duration = Duration::from_secs(10);

impl RaftReplica {
    /// Notes which group a name server knows under this broker name, and its standbys.
    pub fn note_known_group(&self, name_server: &str, known: Option<KnownGroup>, standbys: Standbys) {
        let mut heard = self.naming.heard.lock();
        if self.is_blank() {
            // A standby that has taken over is no longer named, and still has the messages.
            heard.standbys.entry(name_server.to_owned()).or_default().extend(standbys);
        }
        heard.silent_since.remove(name_server);
        // The replica may have been stopped while the name server forgot.
        let has_lost = known.is_some_and(|group| {
            group.is_forgotten
                && heard.forgotten.insert(name_server.to_owned(), group) != known
                && self.log.last_entry().is_some_and(|last| group.is_ahead_of(self.group_identity(), last))
        });
        let known = known.filter(|group| !group.is_forgotten);
        let before = match known {
            Some(known) => {
                heard.forgotten.remove(name_server);
                heard.known.insert(name_server.to_owned(), known)
            }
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
            self.naming.changed.notify_one();
            self.naming.offer_changed.notify_one();
        }
    }

    /// Notes that a name server does not answer.
    pub fn note_silent_name_server(&self, name_server: &str) {
        let mut heard = self.naming.heard.lock();
        heard.awaited.remove(name_server);
        self.tell_log(&mut heard);
        let now = self.runtime.now();
        let is_gone = now >= *heard.silent_since.entry(name_server.to_owned()).or_insert(now) + GONE_AFTER;
        let last = heard.known.get(name_server).copied().filter(|_| is_gone && !self.is_blank());
        drop(heard);
        if let Some(last) = last.filter(|last| !last.outlasts_silence(self.group_identity())) {
            tracing::warn!(
                name_server,
                "ignoring the record of {} while this name server is silent",
                last.identity
            );
            self.note_known_group(
                name_server,
                Some(KnownGroup { is_forgotten: true, ..last }),
                Standbys::new(),
            );
        }
    }

    /// Waits for these name servers as at the start, because a lookup has put them in the place of all earlier ones.
    pub fn await_name_servers(&self, addresses: &[String]) {
        let mut heard = self.naming.heard.lock();
        heard.awaited.extend(addresses.iter().cloned());
        self.tell_log(&mut heard);
    }

    /// Drops the answers of the name servers that have left the configuration.
    pub fn keep_name_servers(&self, addresses: &[String]) {
        let mut heard = self.naming.heard.lock();
        heard.awaited.retain(|address| addresses.contains(address));
        heard.known.retain(|address, _| addresses.contains(address));
        self.tell_log(&mut heard);
    }

    fn witness(&self, heard: &Heard) -> Witness {
        if !heard.awaited.is_empty() {
            return Witness::Awaited;
        }
        // The entries of the known group are no measure for the first candidate of a new one.
        if self.is_blank() {
            let has_messages = heard.known.values().any(|known| !known.is_empty);
            return if has_messages { Witness::Taken } else { Witness::Nothing };
        }
        KnownGroup::witness(&heard.groups(), Some(self.group_identity()))
    }

    /// The other group that has or last had the name, unless a name server knows this one.
    pub(in crate::raft) fn predecessor(&self) -> Option<KnownGroup> {
        let (heard, identity) = (self.naming.heard.lock(), self.group_identity());
        let all = || heard.known.values().chain(heard.forgotten.values());
        let is_unknown = self.is_blank() || all().all(|known| known.identity.differs_from(identity));
        let latest = all().max_by_key(|known| known.identity.generation).filter(|_| is_unknown)?;
        Some(KnownGroup { name_is_unused: all().all(|known| known.name_is_unused), ..*latest })
    }

    /// Whether a name server is about to give this group the name of an unrelated one, whose consumers may still run.
    pub(in crate::raft) fn is_offered_name(&self) -> bool {
        let (heard, identity) = (self.naming.heard.lock(), self.group_identity());
        heard.known.iter().chain(&heard.forgotten).any(|(name_server, known)| {
            known.is_unrelated_to(identity)
                && !known.name_is_unused
                && (known.is_forgotten || known.yields_to(identity))
                && !heard.silent_since.contains_key(name_server)
        })
    }

    fn tell_log(&self, heard: &mut Heard) {
        heard.standbys.retain(|name_server, _| heard.known.contains_key(name_server));
        self.log.set_known_standbys(heard.standbys.values().flat_map(Standbys::clone).collect());
        let witness = self.witness(heard);
        if std::mem::replace(&mut heard.witness, witness) != witness {
            self.log.set_witness(witness);
        }
    }

    /// Judges the answers again, because the identity may have changed.
    pub(in crate::raft) fn review_name_servers(&self) {
        self.tell_log(&mut self.naming.heard.lock());
    }

    /// Whether a name server's record forbids this replica to serve as a leader.
    pub(in crate::raft) fn is_suspended(&self, status: &Status) -> bool {
        let known = self.naming.heard.lock().groups();
        let is_new = self.naming.prepared.lock().is_new;
        self.claim_at(status).is_some_and(|claim| {
            KnownGroup::suspension(&known, &claim).is_some()
                || KnownGroup::stop(&known, claim.identity, is_new)
        })
    }

    /// Whether this replica would be refused as a leader, whatever its log holds, while another one may serve.
    pub(in crate::raft) fn lacks_name(&self) -> bool {
        let known = self.naming.heard.lock().groups();
        !self.is_blank() && KnownGroup::refuses_only(&known, self.group_identity())
    }

    /// Whether this replica waits to found a second group beside the one that runs under its broker name.
    pub fn is_beside_running_group(&self) -> bool {
        let is_running = self.naming.heard.lock().known.values().any(|known| known.is_running);
        let diagnosis = self.record.waiting_view().and_then(|view| diagnose(&view));
        is_running
            && self.is_blank()
            && diagnosis.is_some_and(|diagnosis| diagnosis.cause == Cause::Unfounded)
    }

    /// The name server that keeps this replica from the routes, from serving, voting or founding a group, and why.
    pub(in crate::raft) fn objection(&self) -> Option<(String, Objection)> {
        let status = self.log.status().borrow().clone();
        let heard = self.naming.heard.lock();
        let known = heard.groups();
        let (at, objection) = match (self.claim_at(&status), heard.witness) {
            (None, _) => {
                let at = known.iter().position(|known| !known.is_empty)?;
                (at, Objection::NameTaken { known: known[at].identity })
            }
            (_, Witness::Saw(committed)) if !status.ready && self.log.is_behind_witness() => (
                known.iter().position(|known| known.committed == committed)?,
                Objection::Behind { committed },
            ),
            (_, Witness::Taken) => return None,
            (Some(claim), _) => {
                KnownGroup::suspension(&known, &claim).or_else(|| KnownGroup::rival(&known, &claim))?
            }
        };
        Some((heard.known.keys().nth(at)?.clone(), objection))
    }
}

//! Tracks what the name servers know of this replica's broker name, and restricts the replica accordingly
//! (docs/design/membership.md#who-owns-a-broker-name).
//!
//! Invariant: a replica neither votes nor bootstraps a group before each name server has responded or failed. An empty
//! replica does not bootstrap while a name server knows of messages under its broker name.

use std::time::Duration;

use raft_log::Status;
use raft_rules::{ClaimObjection, DiagnosisCause, KnownGroup, NameServerReport, Standbys, diagnose};

use super::broker_name_state::NameServerViews;
use crate::raft::RaftReplica;

/// A name server that is unreachable for longer is not just restarting.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(10);

impl RaftReplica {
    /// Records which Raft group a name server knows under this broker name, and its standbys (permanent learners).
    pub fn record_known_group(&self, name_server: &str, known: Option<KnownGroup>, standbys: Standbys) {
        let mut views = self.name_ownership.views.lock();
        if self.has_no_group_yet() {
            // Accumulate: a standby that has taken over is no longer listed, but still has the messages.
            views.standbys.entry(name_server.to_owned()).or_default().extend(standbys);
        }
        views.unreachable_since.remove(name_server);
        // The replica may have been down when an operator ran `forgetBroker`, which accepts the loss of that group's entries.
        let has_lost = known.is_some_and(|group| {
            group.is_forgotten
                && views.removed.insert(name_server.to_owned(), group) != known
                && self.log.last_entry().is_some_and(|last| group.is_ahead_of(self.group_identity(), last))
        });
        let known = known.filter(|group| !group.is_forgotten);
        let before = match known {
            Some(known) => {
                views.removed.remove(name_server);
                views.known.insert(name_server.to_owned(), known)
            }
            None => views.known.remove(name_server),
        };
        let was_awaited = views.awaited.remove(name_server);
        // A name server may also have lost its disk.
        let is_removed = before.is_some() && known.is_none();
        if has_lost
            || (is_removed
                && self.combined_report(&views) == NameServerReport::Unknown
                && self.log.is_missing_known_commit())
        {
            tracing::warn!(
                name_server,
                "the name servers no longer know of entries that this replica is missing; it votes without them"
            );
            if let Err(error) = self.log.record_data_loss() {
                tracing::warn!(%error, "failed to persist the record of the data loss; a restart would discard it");
            }
        }
        self.report_to_log(&mut views);
        if was_awaited || before != known {
            self.name_ownership.changed.notify_one();
            self.name_ownership.term_task_wakeup.notify_one();
        }
    }

    /// Records that a name server does not respond.
    pub fn record_unreachable_name_server(&self, name_server: &str) {
        let mut views = self.name_ownership.views.lock();
        views.awaited.remove(name_server);
        self.report_to_log(&mut views);
        let now = self.runtime.now();
        let is_timed_out = now
            >= *views.unreachable_since.entry(name_server.to_owned()).or_insert(now) + UNREACHABLE_TIMEOUT;
        let last = views.known.get(name_server).copied().filter(|_| is_timed_out && !self.has_no_group_yet());
        drop(views);
        if let Some(last) = last.filter(|last| !last.is_valid_when_unreachable(self.group_identity())) {
            tracing::warn!(
                name_server,
                "ignoring the record of {} while this name server is unreachable",
                last.identity
            );
            self.record_known_group(
                name_server,
                Some(KnownGroup { is_forgotten: true, ..last }),
                Standbys::new(),
            );
        }
    }

    /// Suspends voting until these name servers respond or fail, as at startup. They have replaced all earlier ones.
    pub fn mark_name_servers_pending(&self, addresses: &[String]) {
        let mut views = self.name_ownership.views.lock();
        views.awaited.extend(addresses.iter().cloned());
        self.report_to_log(&mut views);
    }

    /// Drops the responses of name servers that are no longer configured.
    pub fn retain_name_servers(&self, addresses: &[String]) {
        let mut views = self.name_ownership.views.lock();
        views.awaited.retain(|address| addresses.contains(address));
        views.known.retain(|address, _| addresses.contains(address));
        self.report_to_log(&mut views);
    }

    fn combined_report(&self, views: &NameServerViews) -> NameServerReport {
        if !views.awaited.is_empty() {
            return NameServerReport::Pending;
        }
        // The known group's commit point does not apply to the first candidate of a new group.
        if self.has_no_group_yet() {
            let has_messages = views.known.values().any(|known| !known.is_empty);
            return if has_messages { NameServerReport::NameTaken } else { NameServerReport::Unknown };
        }
        KnownGroup::report(&views.groups(), Some(self.group_identity()))
    }

    /// The other group that has or last had the name, unless a name server knows this replica's group.
    pub(in crate::raft) fn previous_name_owner(&self) -> Option<KnownGroup> {
        let (views, identity) = (self.name_ownership.views.lock(), self.group_identity());
        let all = || views.known.values().chain(views.removed.values());
        let is_unknown = self.has_no_group_yet() || all().all(|known| known.identity.differs_from(identity));
        let latest = all().max_by_key(|known| known.identity.generation).filter(|_| is_unknown)?;
        Some(KnownGroup { name_is_unused: all().all(|known| known.name_is_unused), ..*latest })
    }

    /// Whether a name server is about to give this group the name of an unrelated one, whose consumers may still run.
    pub(in crate::raft) fn is_about_to_get_broker_name(&self) -> bool {
        let (views, identity) = (self.name_ownership.views.lock(), self.group_identity());
        views.known.iter().chain(&views.removed).any(|(name_server, known)| {
            known.is_unrelated_to(identity)
                && !known.name_is_unused
                && (known.is_forgotten || known.yields_to(identity))
                && !views.unreachable_since.contains_key(name_server)
        })
    }

    /// Passes the combined responses to the Raft log, which decides from them whether it may vote or bootstrap.
    fn report_to_log(&self, views: &mut NameServerViews) {
        views.standbys.retain(|name_server, _| views.known.contains_key(name_server));
        self.log.set_known_standbys(views.standbys.values().flat_map(Standbys::clone).collect());
        let report = self.combined_report(views);
        if std::mem::replace(&mut views.last_report, report) != report {
            self.log.set_name_server_report(report);
        }
    }

    /// Called when the group's identity may have changed.
    pub(in crate::raft) fn reevaluate_name_servers(&self) {
        self.report_to_log(&mut self.name_ownership.views.lock());
    }

    pub(in crate::raft) fn is_suspended_by_name_server(&self, status: &Status) -> bool {
        let known = self.name_ownership.views.lock().groups();
        let is_new = self.name_ownership.prepared.lock().is_new;
        self.claim_for_status(status).is_some_and(|claim| {
            KnownGroup::suspending_objection(&known, &claim).is_some()
                || KnownGroup::must_stop_serving(&known, claim.identity, is_new)
        })
    }

    /// Whether a name server would reject this replica as leader, whatever its log holds, but may accept another.
    pub(in crate::raft) fn is_rejected_by_name_server(&self) -> bool {
        let known = self.name_ownership.views.lock().groups();
        !self.has_no_group_yet() && KnownGroup::rejects_only_this_replica(&known, self.group_identity())
    }

    /// Whether this replica is waiting to bootstrap a second group while one already runs under its broker name.
    pub fn would_duplicate_running_group(&self) -> bool {
        let is_running = self.name_ownership.views.lock().known.values().any(|known| known.is_running);
        let diagnosis = self.monitor.last_waiting_view().and_then(|view| diagnose(&view));
        is_running
            && self.has_no_group_yet()
            && diagnosis.is_some_and(|diagnosis| diagnosis.cause == DiagnosisCause::NotBootstrapped)
    }

    /// The name server that blocks this replica from the routes, or from serving, voting or bootstrapping, and why.
    pub(in crate::raft) fn objection(&self) -> Option<(String, ClaimObjection)> {
        let status = self.log.status().borrow().clone();
        let views = self.name_ownership.views.lock();
        let known = views.groups();
        let (at, objection) = match (self.claim_for_status(&status), views.last_report) {
            (None, _) => {
                let at = known.iter().position(|known| !known.is_empty)?;
                (at, ClaimObjection::NameTaken { known: known[at].identity })
            }
            (_, NameServerReport::Committed(committed))
                if !status.ready && self.log.is_missing_known_commit() =>
            {
                (
                    known.iter().position(|known| known.committed == committed)?,
                    ClaimObjection::Behind { committed },
                )
            }
            (_, NameServerReport::NameTaken) => return None,
            (Some(claim), _) => KnownGroup::suspending_objection(&known, &claim)
                .or_else(|| KnownGroup::other_owner_objection(&known, &claim))?,
        };
        Some((views.known.keys().nth(at)?.clone(), objection))
    }
}

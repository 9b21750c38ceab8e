//! Publishes a replica's view of its peers while its Raft group does not serve, and logs the diagnosis: the cause and the next
//! step.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_rules::{DiagnosisCause, GroupView, diagnose};
use runtime::watch;

/// The machines of a group may start this far apart. Until then a wait is no error, and no step that loses data is logged.
const COLD_START_GRACE: Duration = Duration::from_secs(60);
/// How often a diagnosis is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The view of a replica that waits. Clones share it.
#[derive(Debug, Clone)]
pub struct WaitDiagnostics {
    view: watch::Sender<Option<GroupView>>,
    /// The last logged line, and how long the replica had waited then.
    logged: Arc<Mutex<Option<(String, Duration)>>>,
}

impl Default for WaitDiagnostics {
    fn default() -> Self {
        Self { view: watch::Sender::new(None), logged: Arc::default() }
    }
}

impl WaitDiagnostics {
    /// `None` unless the replica waits.
    pub fn view(&self) -> Option<GroupView> {
        self.view.borrow().clone()
    }

    /// Notifies when a wait starts or ends.
    pub fn subscribe(&self) -> watch::Receiver<Option<GroupView>> {
        self.view.subscribe()
    }

    /// Replaces the view, and logs its diagnosis if that is new.
    pub fn publish(&self, mut view: GroupView, waited: Duration) {
        view.own.waited_ms = waited.as_millis() as u64;
        self.log(&view, waited);
        self.view.send_if_modified(|last| last.replace(view).is_none());
    }

    /// Ends the wait, if any.
    pub fn end(&self) {
        self.view.send_if_modified(|view| view.take().is_some());
        if self.logged.lock().take().is_some() {
            tracing::info!("this replica no longer waits");
        }
    }

    fn log(&self, view: &GroupView, waited: Duration) {
        let Some(mut diagnosis) = diagnose(view) else { return };
        let (present, voters) = raft_rules::voter_counts(view);
        // If all voters run and are empty, waiting for another machine cannot help.
        let needs_operator = diagnosis.cause == DiagnosisCause::NotBootstrapped
            && diagnosis.last_resort.is_some()
            && present == voters;
        let is_expected = waited < COLD_START_GRACE
            && !needs_operator
            && matches!(
                diagnosis.cause,
                DiagnosisCause::NotBootstrapped
                    | DiagnosisCause::NoMajority
                    | DiagnosisCause::EntriesInDoubt
                    | DiagnosisCause::Electing
            );
        let withheld = diagnosis.last_resort.take_if(|_| is_expected);
        let hint = withheld.map_or("", |_| " If that is impossible, see mqadmin doctor.");
        let (line, mut logged) = (format!("{diagnosis}{hint}"), self.logged.lock());
        if logged.as_ref().is_some_and(|(last_line, at)| *last_line == line && waited < *at + LOG_INTERVAL) {
            return;
        }
        if is_expected {
            tracing::warn!("{}: {line}", view.own.broker);
        } else {
            tracing::error!("{}: {line}", view.own.broker);
        }
        *logged = Some((line, waited));
    }
}

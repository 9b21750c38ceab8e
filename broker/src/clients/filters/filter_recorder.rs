//! Persists the *filter record*: the filters of consumer groups whose members disagree, for the next leader or a
//! restart (docs/design/consumers.md#filters). A Raft group stores it in the shared settings, a master in a file.
//!
//! Invariants:
//! - Nothing is written while all groups agree, and heartbeats are never written.
//! - A recorded filter times out only on a leader that its members could have reached for over a minute.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, read_file, replace_file};
use runtime::Runtime;
use tokio::time::{Instant, sleep};

use super::topic_filters::FILTER_TTL;
use crate::clients::manager::Clients;
use crate::log::{BrokerLog, commit_changes};
use crate::metadata::shared_config::SharedConfig;

/// A master's filter record, in `config/`.
pub(crate) const FILTER_FILE: &str = "filterChanges.json";
/// The interval of expiry checks while any consumer group has differing filters.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two loop iterations means that the process was paused and missed its clients' requests.
const PROCESS_PAUSE_MIN: Duration = Duration::from_secs(10);
/// How long filters loaded from the record stay in effect. A remoting consumer may need all of [`FILTER_TTL`] to refresh
/// its route and send a heartbeat.
const INHERITED_TTL: Duration = FILTER_TTL.saturating_add(Duration::from_secs(10));
/// The pause after a write, per byte. Limits flapping filters to 1 MB/s of log.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(1);

pub(crate) struct FilterRecorder {
    pub(crate) clients: Arc<Clients>,
    pub(crate) shared_config: Arc<SharedConfig>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) disk: Arc<dyn Disk>,
    /// The path of [`FILTER_FILE`].
    pub(crate) path: PathBuf,
    pub(crate) runtime: Runtime,
}

impl FilterRecorder {
    /// Loads the record immediately. The returned future keeps it up to date and never completes.
    pub(crate) fn start(self) -> impl Future<Output = ()> {
        let file_text = self.read_file();
        self.clients.inherit_filters(&file_text);
        self.run(file_text)
    }

    async fn run(self, mut file_text: String) {
        let mut leadership = self.log.leadership();
        let mut serving_since = Instant::now();
        let mut last_round = Instant::now();
        let mut had_lease = false;
        let mut has_failed = false;
        loop {
            let has_lease = self.log.has_lease();
            let was_paused =
                std::mem::replace(&mut last_round, Instant::now()).elapsed() >= PROCESS_PAUSE_MIN;
            let recorded =
                || if self.log.is_raft_replica() { self.shared_config.filters() } else { file_text.clone() };
            if had_lease && (was_paused || !has_lease) {
                self.clients.inherit_filters(&recorded());
            }
            if was_paused || !has_lease || !had_lease {
                serving_since = Instant::now();
            }
            had_lease = has_lease;
            self.clients.expire_changed_filters(serving_since.elapsed() >= INHERITED_TTL);
            let recorded = recorded();
            let mut is_unwritten = false;
            if has_lease && let Some(text) = self.clients.changed_filter_record(&recorded) {
                let written = self.write(&text).await;
                if let Err(error) = written.as_ref().map(drop)
                    && !has_failed
                {
                    tracing::warn!(error, "failed to record the filters of consumer groups; will retry");
                }
                has_failed = written.is_err();
                is_unwritten = has_failed;
                sleep(PAUSE_PER_BYTE * text.len() as u32).await;
                if written.is_ok() {
                    file_text = text;
                }
            }
            tokio::select! {
                biased;
                () = self.clients.wait_for_filter_change() => {}
                Ok(()) = leadership.changed() => {}
                () = self.runtime.aligned_timer().sleep(EXPIRY_INTERVAL), if is_unwritten || self.clients.has_filter_changes() => {}
            }
        }
    }

    fn read_file(&self) -> String {
        if self.log.is_raft_replica() || !self.log.is_leader() {
            return String::new();
        }
        let bytes = read_file(&*self.disk, &self.path).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the recorded filters of consumer groups; ignoring them");
            None
        });
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    async fn write(&self, text: &str) -> Result<(), String> {
        if self.log.is_raft_replica() {
            let changes = [SharedConfig::filters_change(text)];
            return commit_changes(&*self.log, &changes).await.map_err(|error| error.to_string());
        }
        let (disk, path, text) = (Arc::clone(&self.disk), self.path.clone(), text.to_owned());
        let written = self.runtime.run_blocking(move || replace_file(&*disk, &path, text.as_bytes())).await;
        written.map_err(|error| error.to_string())
    }
}

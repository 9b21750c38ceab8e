//! Records the requests and connections that a broker or a proxy has refused, for `mqadmin doctor` and the metrics.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use diagnostics::{Refusal, RefusalKey, RefusalKind, RefusalTable};
use parking_lot::Mutex;
use runtime::Runtime;
use smallvec::SmallVec;

/// The most proxies whose reports a broker keeps, and the longest report.
const PROXIES_MAX: usize = 64;
const REPORT_BYTES_MAX: usize = 128 << 10;
/// The most entries of a report, and the age of the oldest. `mqadmin doctor` ignores older ones.
const REPORTED_MAX: usize = 32;
const REPORT_WINDOW_MS: i64 = 60_000;
/// The minimum interval between log lines about refused peers. A replica retries many times a second.
const PEER_LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct RefusalRecorder {
    table: Mutex<RefusalTable>,
    /// The last report of each proxy, by the id of its connection.
    proxy_reports: Mutex<BTreeMap<u64, ProxyReport>>,
    peer_logged_at: Mutex<Option<Instant>>,
    runtime: Runtime,
}

/// The refusals of an `mqproxy`, which the doctor cannot query.
#[derive(Debug, Clone)]
struct ProxyReport {
    proxy: IpAddr,
    json: Box<[u8]>,
    at: Instant,
}

impl RefusalRecorder {
    pub(crate) fn new(runtime: Runtime) -> Self {
        Self {
            table: Mutex::default(),
            proxy_reports: Mutex::default(),
            peer_logged_at: Mutex::default(),
            runtime,
        }
    }

    pub(crate) fn record(&self, refused: RefusalKey<'_>, client: SocketAddr, reason: &dyn Display) {
        self.table.lock().record(refused, client.ip(), reason, self.runtime.now());
    }

    pub(crate) fn record_connection(&self, client: SocketAddr, reason: &dyn Display) {
        self.record(RefusalKey::CONNECTION, client, reason);
    }

    /// Records and logs a slave or a replica that failed to authenticate.
    pub(crate) fn record_peer(&self, peer: SocketAddr, reason: &dyn Display) {
        self.record(
            RefusalKey { kind: RefusalKind::Peer, code: "UNPROVEN", ..RefusalKey::CONNECTION },
            peer,
            reason,
        );
        let now = self.runtime.now();
        let mut logged_at = self.peer_logged_at.lock();
        if logged_at.is_none_or(|at| now >= at + PEER_LOG_INTERVAL) {
            *logged_at = Some(now);
            tracing::warn!(%peer, "replication refused: {reason}");
        }
    }

    /// The refusals of the last minutes, including those that proxies have reported.
    pub(crate) fn recent(&self) -> Vec<Refusal> {
        let now = self.runtime.now();
        let mut all = self.table.lock().recent(now);
        let reports: Vec<ProxyReport> = self.proxy_reports.lock().values().cloned().collect();
        for ProxyReport { proxy, json, at } in reports {
            let reported: Vec<Refusal> = serde_json::from_slice(&json).unwrap_or_default();
            let age_ms = now.saturating_duration_since(at).as_millis() as i64;
            all.extend(reported.into_iter().take(REPORTED_MAX).map(|refusal| Refusal {
                reason: format!("{} (at the mqproxy on {proxy})", refusal.reason),
                ago_ms: refusal.ago_ms.saturating_add(age_ms),
                ..refusal
            }));
        }
        all
    }

    /// A proxy's report: the last minute's refusals, those that occurred in the most seconds first.
    pub(crate) fn report(&self) -> Option<Vec<u8>> {
        let mut recent = self.table.lock().recent(self.runtime.now());
        recent.retain(|refusal| refusal.ago_ms < REPORT_WINDOW_MS);
        recent.sort_by_key(|refusal| std::cmp::Reverse(refusal.seconds));
        recent.truncate(REPORTED_MAX);
        (!recent.is_empty()).then(|| serde_json::to_vec(&recent).expect("serialization cannot fail"))
    }

    /// Stores the report from a proxy's connection, replacing its previous one.
    pub(crate) fn store_report(&self, link: u64, proxy: SocketAddr, json: &[u8]) {
        let mut reports = self.proxy_reports.lock();
        if json.len() <= REPORT_BYTES_MAX && (reports.len() < PROXIES_MAX || reports.contains_key(&link)) {
            let (proxy, at) = (proxy.ip().to_canonical(), self.runtime.now());
            reports.insert(link, ProxyReport { proxy, json: json.into(), at });
        }
    }

    pub(crate) fn remove_report(&self, link: u64) {
        self.proxy_reports.lock().remove(&link);
    }

    /// The refusal counts since startup, by request and code.
    pub(crate) fn totals(&self) -> Vec<(&'static str, &'static str, u64)> {
        self.table.lock().totals().collect()
    }
}

/// A copy of a request's topic, group and user: the request may be gone when it is refused. Short names need no allocation.
#[derive(Debug, Default)]
pub(crate) struct RequestNames {
    bytes: SmallVec<u8, 64>,
    lengths: [u8; 3],
}

impl RequestNames {
    /// Keeps the first 255 bytes of each.
    pub(crate) fn new(topic: &[u8], group: &[u8], user: &[u8]) -> Self {
        let mut names = Self::default();
        for (name, length) in [topic, group, user].into_iter().zip(&mut names.lengths) {
            *length = u8::try_from(name.len()).unwrap_or(u8::MAX);
            names.bytes.extend_from_slice_copy(&name[..usize::from(*length)]);
        }
        names
    }

    /// The key under which a refusal of this request is recorded.
    pub(crate) fn refused(
        &self,
        kind: RefusalKind,
        request: &'static str,
        code: &'static str,
    ) -> RefusalKey<'_> {
        let mut remaining = &self.bytes[..];
        let [topic, group, user] = self.lengths.map(|length| {
            let (name, rest) = remaining.split_at(length.into());
            remaining = rest;
            // The limit may have cut a character.
            name.utf8_chunks().next().map_or("", |chunk| chunk.valid())
        });
        RefusalKey { kind, request, code, topic, group, user, missing: &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_cut_between_two_characters() {
        let names = RequestNames::new("é".repeat(1_000).as_bytes(), b"", b"shop");
        let refused = names.refused(RefusalKind::Invalid, "", "");
        assert_eq!((refused.topic, refused.group, refused.user), (&*"é".repeat(127), "", "shop"));
    }
}

//! The hosts from which a slave has recently signed a request on the client port. RocketMQ's HA protocol has no
//! authentication, so a master admits RocketMQ slaves by host.
//!
//! The hosts are persisted, so that a restarted master need not wait for a slave's next request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::FileSaver;
use disk::{read_file, replace_file};
use runtime::Runtime;
use store_dir::WritableStoreDir;
use tokio::sync::watch;

/// How long a signature admits its host. RocketMQ 5 fetches its master's metadata once a minute.
const TRUST_TTL: Duration = Duration::from_secs(5 * 60);
/// How often expired hosts are evicted, and the minimum interval between writes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Lists the hosts, in the store's root directory.
const FILE: &str = "slave_hosts";

#[derive(Debug, Default)]
pub(in crate::local) struct SlaveHosts {
    signed: watch::Sender<BTreeMap<IpAddr, Instant>>,
    saver: FileSaver,
}

impl SlaveHosts {
    pub(in crate::local) fn record(&self, host: IpAddr, now: Instant) {
        if self.add(host, now) {
            self.saver.mark_dirty();
        }
    }

    pub(super) async fn wait_for_signature(&self, host: IpAddr) {
        let mut hosts = self.signed.subscribe();
        let _the_sender_is_alive = hosts.wait_for(|hosts| hosts.contains_key(&host)).await;
    }

    /// Adds the hosts of the last run. Without a readable file, their slaves wait until they sign again.
    pub(super) fn load(&self, directory: &WritableStoreDir, now: Instant) {
        let saved = read_file(&**directory.disk(), &directory.facts().root.join(FILE));
        let saved = saved.ok().flatten().unwrap_or_default();
        for host in String::from_utf8_lossy(&saved).lines().filter_map(|line| line.parse().ok()) {
            self.add(host, now);
        }
    }

    /// Evicts expired hosts, and persists the others. Never returns.
    pub(super) async fn run_saver(self: Arc<Self>, directory: Arc<WritableStoreDir>, runtime: Runtime) {
        let hosts = Arc::clone(&self);
        let path = directory.facts().root.join(FILE);
        let save = move || replace_file(&**directory.disk(), &path, hosts.text().as_bytes());
        let expiring = async {
            loop {
                runtime.aligned_timer().sleep(EXPIRY_INTERVAL).await;
                self.expire(runtime.now());
            }
        };
        tokio::join!(biased; self.saver.run("the hosts of the slaves", EXPIRY_INTERVAL, &runtime, save), expiring);
    }

    /// Returns whether the host is new.
    fn add(&self, host: IpAddr, now: Instant) -> bool {
        self.signed.send_if_modified(|hosts| hosts.insert(host, now).is_none())
    }

    fn expire(&self, now: Instant) {
        let has_expired = self.signed.send_if_modified(|hosts| {
            let before = hosts.len();
            hosts.retain(|_, signed| now < *signed + TRUST_TTL);
            hosts.len() < before
        });
        if has_expired {
            self.saver.mark_dirty();
        }
    }

    fn text(&self) -> String {
        self.signed.borrow().keys().map(|host| host.to_string() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_expires_five_minutes_after_its_last_signature() {
        let hosts = SlaveHosts::default();
        let started_at = Instant::now();
        hosts.record([10, 0, 0, 1].into(), started_at);
        hosts.record([10, 0, 0, 2].into(), started_at);
        hosts.record([10, 0, 0, 2].into(), started_at + EXPIRY_INTERVAL);
        hosts.expire(started_at + TRUST_TTL);
        assert_eq!(hosts.text(), "10.0.0.2\n");
    }
}

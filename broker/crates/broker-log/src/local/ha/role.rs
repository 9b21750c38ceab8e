//! A broker's role in classic replication, and what it knows of the other side.

use super::connected_slaves::ConnectedSlaves;
use super::slave::SlaveStatus;
use super::slave_hosts::SlaveHosts;
use config::Config;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) enum HaRole {
    Master(MasterRole),
    Slave(SlaveRole),
}

#[derive(Debug)]
pub(crate) struct MasterRole {
    pub(super) slaves: Arc<ConnectedSlaves>,
    /// The hosts admitted to the replication port, because a slave has signed a request from there.
    pub(in crate::local) hosts: Arc<SlaveHosts>,
    /// The most bytes that a slave may lag and still count as in sync.
    pub(super) slave_lag_max: u64,
}

/// What a slave knows of its master.
#[derive(Debug)]
pub struct SlaveRole {
    pub(in crate::local) status: Arc<SlaveStatus>,
    /// The master's address for clients, which also serves its metadata.
    address: watch::Sender<Option<String>>,
    /// The master's address for slaves.
    ha_address: watch::Sender<Option<String>>,
    /// Whether `haMasterAddress` sets `ha_address`, instead of the name servers.
    pub(super) has_configured_ha_address: bool,
}

impl HaRole {
    pub(crate) fn from_config(config: &Config) -> Self {
        if config.is_slave() {
            Self::Slave(SlaveRole::new(config.store.ha_master_address.trim()))
        } else {
            Self::Master(MasterRole {
                slaves: Arc::default(),
                hosts: Arc::default(),
                slave_lag_max: config.store.slave_lag_max(),
            })
        }
    }
}

impl SlaveRole {
    fn new(configured: &str) -> Self {
        let has_configured_ha_address = !configured.is_empty();
        Self {
            status: Arc::default(),
            address: watch::Sender::new(None),
            ha_address: watch::Sender::new(has_configured_ha_address.then(|| configured.to_owned())),
            has_configured_ha_address,
        }
    }

    /// Sets the master's addresses from a name server's response. Ignores empty ones: the master may be back before any
    /// consumer notices.
    pub fn set_master_addresses(&self, address: &str, ha_address: &str) {
        set_if_not_empty(&self.address, address);
        if !self.has_configured_ha_address {
            set_if_not_empty(&self.ha_address, ha_address);
        }
    }

    /// Whether this slave is disconnected, and should soon query the name servers for its master.
    pub fn needs_master_address(&self) -> bool {
        !self.status.is_connected()
    }

    /// How often this slave refused to follow a master whose log differs from its own.
    pub fn masters_refused(&self) -> u64 {
        self.status.refused()
    }

    /// When and why the last connection or connection attempt to the master failed.
    pub fn last_failure(&self) -> Option<(Instant, String)> {
        self.status.last_failure.lock().clone()
    }

    /// Why a metadata table cannot be copied from the connected master.
    pub fn metadata_copy_error(&self) -> Option<String> {
        self.status.metadata_copy_error.lock().clone().filter(|_| self.status.is_connected())
    }

    pub(in crate::local) fn address(&self) -> watch::Receiver<Option<String>> {
        self.address.subscribe()
    }

    pub(in crate::local) fn ha_address(&self) -> watch::Receiver<Option<String>> {
        self.ha_address.subscribe()
    }
}

fn set_if_not_empty(current: &watch::Sender<Option<String>>, address: &str) {
    if address.is_empty() {
        return;
    }
    current.send_if_modified(|current| {
        let is_new = current.as_deref() != Some(address);
        if is_new {
            *current = Some(address.to_owned());
        }
        is_new
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_a_name_server_omits_is_retained() {
        let slave = SlaveRole::new("");
        let mut address = slave.ha_address();
        slave.set_master_addresses("a:1", "a:2");
        slave.set_master_addresses("", "");
        assert!(address.has_changed().expect("the role lives"));
        assert_eq!(address.borrow_and_update().as_deref(), Some("a:2"));
        slave.set_master_addresses("a:1", "a:2");
        assert!(!address.has_changed().expect("the role lives"));
        assert_eq!(slave.address().borrow().as_deref(), Some("a:1"));
    }

    #[test]
    fn a_configured_address_stays() {
        let slave = SlaveRole::new("b:2");
        slave.set_master_addresses("a:1", "a:2");
        assert_eq!(slave.ha_address().borrow().as_deref(), Some("b:2"));
        assert_eq!(slave.address().borrow().as_deref(), Some("a:1"));
    }
}

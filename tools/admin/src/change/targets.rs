//! The broker names that a change is for.
//!
//! Always true: a broker name that is down or has no master is among them, so that a change that concerns it cannot succeed in silence.

use std::collections::BTreeMap;
use std::fmt;

use crate::absent;
use crate::error::AdminError;
use crate::session::{MASTER_ID, Session};

/// Stands for the name servers among the broker names that have missed a change.
pub(super) const NAME_SERVER: &str = "the name server";

/// The broker names of a change.
#[derive(Debug, Clone)]
pub struct Targets {
    /// The cluster; `None` for all clusters, and for a single broker.
    pub(super) cluster: Option<String>,
    /// Whether it is one process, which is known only by its address.
    pub(super) is_single: bool,
    pub(super) masters: Vec<Master>,
    /// The broker names without a leader or master.
    pub(super) down: Vec<String>,
}

/// The leader or master of a broker name.
#[derive(Debug, Clone)]
pub(crate) struct Master {
    pub broker: String,
    pub address: String,
    /// The addresses of its slaves or followers.
    pub others: Vec<String>,
}

/// A broker name that lacks a change, or a part of it.
#[derive(Debug)]
pub struct Missed {
    /// The broker name, or `the name server`.
    pub broker: String,
    /// The reason.
    pub error: AdminError,
}

impl fmt::Display for Missed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            AdminError::BrokerUnknown { .. } => out.write_str(&absent::described(&self.broker)),
            error => write!(out, "{} ({error})", self.broker),
        }
    }
}

impl Targets {
    /// All broker names of one cluster, or of all clusters, as the name server knows them now.
    pub async fn of(session: &Session, cluster: Option<&str>) -> Result<Self, AdminError> {
        let (info, lost) = session.members(cluster).await?;
        let listed = info.broker_addr_table.into_iter().map(|(name, broker)| (name, broker.broker_addrs));
        let all = lost.into_iter().map(|name| (name, BTreeMap::new())).chain(listed).collect();
        Ok(Self::listed(cluster, all))
    }

    /// The same for a caller that has asked the name servers: the addresses of all processes, by broker name and id.
    pub fn listed(cluster: Option<&str>, all: BTreeMap<String, BTreeMap<i64, String>>) -> Self {
        let (mut masters, mut down) = (Vec::new(), Vec::new());
        for (broker, mut addresses) in all {
            match addresses.remove(&MASTER_ID) {
                Some(address) => {
                    masters.push(Master { broker, address, others: addresses.into_values().collect() })
                }
                None => down.push(broker),
            }
        }
        Self { cluster: cluster.map(str::to_owned), is_single: false, masters, down }
    }

    /// The process at this address. No name server is asked.
    pub(crate) fn single(address: &str) -> Self {
        let master = Master { broker: address.to_owned(), address: address.to_owned(), others: Vec::new() };
        Self { cluster: None, is_single: true, masters: vec![master], down: Vec::new() }
    }

    /// Whether this broker name is among them.
    pub(super) fn has(&self, broker: &str) -> bool {
        self.masters.iter().map(|master| &master.broker).chain(&self.down).any(|name| name == broker)
    }
}

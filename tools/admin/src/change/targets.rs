//! The broker names that a change targets.
//!
//! Invariant: they include names that are down or have no master, so that a change which misses one cannot silently
//! succeed.

use std::collections::BTreeMap;
use std::fmt;

use crate::absent_brokers;
use crate::error::AdminError;
use crate::session::{MASTER_ID, Session};

/// The placeholder for the name servers in a list of missed broker names.
pub(super) const NAME_SERVER: &str = "the name server";

/// The broker names of a change.
#[derive(Debug, Clone)]
pub struct ChangeTargets {
    /// The cluster; `None` for all clusters, and for a single broker.
    pub(super) cluster: Option<String>,
    /// Whether the target is one process, known only by its address.
    pub(super) is_single_broker: bool,
    pub(super) masters: Vec<TargetMaster>,
    /// The broker names without a leader or master.
    pub(super) down: Vec<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct TargetMaster {
    pub broker: String,
    pub address: String,
    /// The addresses of its slaves or followers.
    pub replicas: Vec<String>,
}

/// A broker name that missed all or part of a change.
#[derive(Debug)]
pub struct MissedBroker {
    /// The broker name, or `the name server`.
    pub broker: String,
    /// The reason.
    pub error: AdminError,
}

impl fmt::Display for MissedBroker {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.error {
            AdminError::BrokerUnknown { .. } => out.write_str(&absent_brokers::describe_absent(&self.broker)),
            error => write!(out, "{} ({error})", self.broker),
        }
    }
}

impl ChangeTargets {
    /// All broker names of one cluster, or of all clusters, as the name server knows them now.
    pub async fn for_cluster(session: &Session, cluster: Option<&str>) -> Result<Self, AdminError> {
        let (info, lost) = session.cluster_info_with_lost_names(cluster).await?;
        let listed = info.broker_addr_table.into_iter().map(|(name, broker)| (name, broker.broker_addrs));
        let by_broker = lost.into_iter().map(|name| (name, BTreeMap::new())).chain(listed).collect();
        Ok(Self::from_addresses(cluster, by_broker))
    }

    /// Like [`Self::for_cluster`], from addresses already fetched. `by_broker` has them by broker name and broker id.
    pub fn from_addresses(cluster: Option<&str>, by_broker: BTreeMap<String, BTreeMap<i64, String>>) -> Self {
        let (mut masters, mut down) = (Vec::new(), Vec::new());
        for (broker, mut addresses) in by_broker {
            match addresses.remove(&MASTER_ID) {
                Some(address) => masters.push(TargetMaster {
                    broker,
                    address,
                    replicas: addresses.into_values().collect(),
                }),
                None => down.push(broker),
            }
        }
        Self { cluster: cluster.map(str::to_owned), is_single_broker: false, masters, down }
    }

    /// Targets the process at this address, without a name server request.
    pub(crate) fn single(address: &str) -> Self {
        let master =
            TargetMaster { broker: address.to_owned(), address: address.to_owned(), replicas: Vec::new() };
        Self { cluster: None, is_single_broker: true, masters: vec![master], down: Vec::new() }
    }

    pub(super) fn contains(&self, broker: &str) -> bool {
        self.masters.iter().map(|master| &master.broker).chain(&self.down).any(|name| name == broker)
    }
}

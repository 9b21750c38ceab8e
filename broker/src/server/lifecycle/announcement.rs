//! Announces a replica's client address to its Raft group as soon as there is a leader, so that future followers and
//! operators know it before this replica ever leads. The replica whose zone the group uses (see `group_zone`) also announces
//! changes of that zone.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use protocol::header::{RaftAnnounceReplicaRequestHeader, ZONE_NAME};
use protocol::{RemotingCommand, RequestCode};

use super::group_zone;
use crate::parts::BrokerParts;
use crate::request::Forwarder;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn start(tasks: &Tasks, parts: &Arc<BrokerParts>, forwarder: &Arc<Forwarder>) {
    if parts.log.replica().is_none() {
        return;
    }
    let (parts, forwarder) = (Arc::clone(parts), Arc::clone(forwarder));
    tasks.spawn_until_stopped("raft announcement", async move { run(&parts, &forwarder).await });
}

async fn run(parts: &BrokerParts, forwarder: &Forwarder) {
    loop {
        let zone = group_zone::zone_to_announce(parts);
        if let Some(replica) = parts.log.replica().filter(|replica| !replica.is_announced() || zone.is_some())
        {
            let address = replica.address().to_string().into();
            // The store id, which only the group knows, proves the replica's identity.
            let (node, store) = (replica.node_name().into(), replica.store_id_hex().into());
            let header = RaftAnnounceReplicaRequestHeader { node, address, store };
            let mut request = RemotingCommand::request_with(RequestCode::RaftAnnounceReplica, &header);
            if let Some(zone) = &zone {
                request.ext_fields.insert(ZONE_NAME, zone);
            }
            if let Some(response) = forwarder.call_leader(request).await {
                tracing::debug!(
                    code = response.code,
                    "announced this replica's client address to the leader"
                );
            }
        }
        parts.runtime.aligned_timer().sleep(CHECK_INTERVAL).await;
    }
}

//! A replica announces the address for its clients to the group as soon as there is a leader. A replica that follows it later then
//! knows the address at once, and operators see it before this replica has ever led.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use protocol::header::RaftAnnounceReplicaRequestHeader;
use protocol::{RemotingCommand, RequestCode};

use crate::parts::BrokerParts;
use crate::request::Forwarder;

/// How often a replica checks whether the group knows its address.
const PERIOD: Duration = Duration::from_secs(1);

/// Starts the check, on a replica.
pub(crate) fn start(tasks: &Tasks, parts: &Arc<BrokerParts>, forwarder: &Arc<Forwarder>) {
    if parts.log.replica().is_none() {
        return;
    }
    let (parts, forwarder) = (Arc::clone(parts), Arc::clone(forwarder));
    tasks.until_stopped("raft announcement", async move { keep_announced(&parts, &forwarder).await });
}

async fn keep_announced(parts: &BrokerParts, forwarder: &Forwarder) {
    loop {
        if let Some(replica) = parts.log.replica().filter(|replica| !replica.is_announced()) {
            let address = parts.identity.address.to_string().into();
            let (node, store) = (replica.node_name().into(), replica.store_name().into());
            let header = RaftAnnounceReplicaRequestHeader { node, address, store };
            let request = RemotingCommand::request_with(RequestCode::RaftAnnounceReplica, &header);
            if let Some(answer) = forwarder.ask_leader(request).await {
                tracing::debug!(code = answer.code, "announced this replica's client address to the leader");
            }
        }
        parts.runtime.grid().sleep(PERIOD).await;
    }
}

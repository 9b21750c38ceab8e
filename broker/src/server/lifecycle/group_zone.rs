//! Keeps a Raft group registered in one zone (`rocketmq.zone`), wherever a failover puts its leader.
//!
//! The group's log has its zone, and every replica registers that. It is the zone of the group's *home* replica, which records it
//! when it leads, and otherwise announces a change. The home is the most preferred leader. Without one it is the first leader, or
//! the last target of `transferLeader`.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;

use crate::log::commit_changes;
use crate::metadata::shared_config::GroupZone;
use crate::parts::BrokerParts;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn start(tasks: &Tasks, parts: &Arc<BrokerParts>) {
    if parts.log.replica().is_some() {
        tasks.spawn_until_stopped("group zone", run(Arc::clone(parts)));
    }
}

async fn run(parts: Arc<BrokerParts>) {
    let mut leadership = parts.log.leadership();
    let mut registered = None;
    loop {
        if let Some(zone) = zone_to_record(&parts)
            && let Err(error) = commit_changes(&*parts.log, &[zone.to_change()]).await
        {
            tracing::debug!(%error, "failed to record the group's zone; will retry");
        }
        let zone = parts.metadata.shared_config.group_zone().map(|zone| zone.name);
        if zone != registered {
            registered = zone;
            parts.metadata.registration.request();
        }
        let aligned_timer = parts.runtime.aligned_timer();
        tokio::select! {
            biased;
            Ok(()) = leadership.changed() => {}
            () = aligned_timer.sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// This replica's zone, if it is the home and has changed it.
pub(super) fn zone_to_announce(parts: &BrokerParts) -> Option<String> {
    let (recorded, config) = (parts.metadata.shared_config.group_zone()?, parts.config.get());
    let own_zone = config.broker.zone.trim();
    (recorded.name != own_zone && recorded.home == parts.log.replica()?.node_name())
        .then(|| own_zone.to_owned())
}

/// This replica's zone, if the group is to have it and does not yet.
fn zone_to_record(parts: &BrokerParts) -> Option<GroupZone> {
    let (replica, config) = (parts.log.replica().filter(|_| parts.log.is_leader())?, parts.config.get());
    let own_zone = GroupZone::from_config(&config, replica.node_name());
    let Some(recorded) = parts.metadata.shared_config.group_zone() else {
        return (!own_zone.name.is_empty()).then_some(own_zone);
    };
    // If the home replica was removed or became a standby, the leader replaces it.
    let peers = replica.status().peers;
    let may_lead = |node: &&str| {
        *node == own_zone.home || peers.iter().any(|peer| peer.node == *node && !peer.is_standby)
    };
    let home = config.raft.preferred().into_iter().chain([recorded.home.as_str()]).find(may_lead);
    (own_zone != recorded && home.is_none_or(|home| home == own_zone.home)).then_some(own_zone)
}

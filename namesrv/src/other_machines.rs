//! Refuses to start a local-only name server that knows a Raft group spanning several machines (docs/adr/0102).
//!
//! A group on a single host never prevents a start, because a laptop's address changes.

use std::sync::Arc;

use daemon::AccessProtection;
use daemon::remote_hosts::find_remote_address;
use disk::Disk;
use net::Network;

use crate::config::Config;
use crate::error::NamesrvError;
use crate::state::group_file::NameRecordFiles;

/// Checks that the name server would accept the replicas in its groups file.
pub(crate) async fn check(
    config: &Config,
    network: &Network,
    disk: Arc<dyn Disk>,
) -> Result<(), NamesrvError> {
    let is_local_only = config.protection() == AccessProtection::LocalOnly;
    let Some(path) = config.known_groups_path().filter(|_| is_local_only) else { return Ok(()) };
    let replicas = NameRecordFiles::open(disk, Some(path.clone())).names.lock().replicas_on_several_hosts();
    match find_remote_address(replicas, network).await {
        Some((broker_name, address)) => Err(NamesrvError::RemoteReplicaKnown { broker_name, address, path }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use daemon::Properties;
    use doubles::MemDisk;
    use net::MemoryNetwork;
    use serde_json::json;

    use super::*;
    use crate::state::persist_file;

    /// The error of a name server at 10.0.0.1 that knows a group on these hosts.
    async fn refusal(file: &str, hosts: [&str; 2], is_forgotten: bool) -> Option<String> {
        let mut config = Config::default();
        config.update(&Properties::parse(&format!("kvConfigPath=/kv.json\n{file}")).unwrap()).unwrap();
        let mut group = serde_json::to_value(raft_rules::GroupIdentity::default()).unwrap();
        group["committed"] = json!(raft_rules::CommitPoint::default());
        group["is_forgotten"] = json!(is_forgotten);
        group["replicas"] = json!({ format!("{}:1", hosts[0]): {}, format!("{}:2", hosts[1]): {} });
        let disk = Arc::new(MemDisk::new());
        persist_file(
            &*disk,
            &config.known_groups_path().unwrap(),
            json!({ "a": group }).to_string().as_bytes(),
        )
        .unwrap();
        let network = Network::Memory { network: MemoryNetwork::new(1), host: [10, 0, 0, 1].into() };
        check(&config, &network, disk).await.err().map(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_known_group_on_several_machines_stops_a_start_without_users() {
        let spread = ["10.0.0.1", "10.0.0.2"];
        let error = refusal("", spread, false).await.unwrap();
        for part in ["10.0.0.2:2", "authenticationEnabled=true", "openToAll=true", "/kv.groups.json"] {
            assert!(error.contains(part), "{error}");
        }
        assert_eq!(refusal("openToAll=true", spread, false).await, None);
        assert_eq!(refusal("", spread, true).await, None);
        assert_eq!(refusal("", ["10.0.0.1", "127.0.0.1"], false).await, None);
        assert_eq!(refusal("", ["10.0.0.9", "10.0.0.9"], false).await, None);
    }
}

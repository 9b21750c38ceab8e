//! Finds the other running processes of a broker name. None of the requests needs authentication.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::tls::TlsFiles;
use net::Network;
use protocol::body::{Body, ClusterInfo};
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use remoting::{ClientConfig, DiscardingHandler, RemotingClient};

use super::error::BackupError;
use crate::admin::LAST_RESTORE;
use crate::config::Config;
use crate::error::BrokerError;
use crate::server::broker::StartParams;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const MASTER_ID: i64 = 0;

pub(super) struct PeerProbe<'a> {
    config: &'a Config,
    network: Network,
    client: RemotingClient,
    io_runtime: tokio::runtime::Runtime,
}

impl<'a> PeerProbe<'a> {
    pub(super) fn new(StartParams { config, network, .. }: &'a StartParams) -> Result<Self, BrokerError> {
        let network = TlsFiles::open(&config.tls)?.apply_to(network);
        let io_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let io_runtime = io_runtime
            .map_err(|source| BrokerError::Threads { what: "the network", source: Arc::new(source) })?;
        let client = io_runtime.block_on(async {
            RemotingClient::new(ClientConfig::default(), network.clone(), Arc::new(DiscardingHandler))
        });
        Ok(Self { config, network, client, io_runtime })
    }

    fn call(&self, address: &str, request: RemotingCommand) -> Result<RemotingCommand, String> {
        let call = async { self.client.call_after_lookup(address, request, RESPONSE_TIMEOUT).await };
        let response = self.io_runtime.block_on(call).map_err(|error| error.to_string())?;
        if ResponseCode::Success == response.code {
            return Ok(response);
        }
        Err(format!("{address} responded: {}", response.remark.as_deref().unwrap_or_default()))
    }

    /// The processes of the broker name that any name server lists, by id.
    pub(super) fn registered(&self) -> Result<BTreeMap<i64, String>, BackupError> {
        let identity = self.config.identity();
        let (mut found, mut reason) = (None::<BTreeMap<i64, String>>, "namesrvAddr is not set".to_owned());
        for address in self.io_runtime.block_on(self.config.resolve_name_servers(&self.network)) {
            let response = self.call(&address, RemotingCommand::request(RequestCode::GetBrokerClusterInfo));
            match response
                .and_then(|response| ClusterInfo::decode(&response.body).map_err(|error| error.to_string()))
            {
                Ok(mut info) => {
                    let listed =
                        info.broker_addr_table.remove(&*identity.broker).unwrap_or_default().broker_addrs;
                    // A name server still lists this broker for a while after a crash of its machine.
                    let is_running = |address: &str| {
                        *address != *identity.advertised
                            || self.call(address, RemotingCommand::request(RequestCode::Ready)).is_ok()
                    };
                    found
                        .get_or_insert_default()
                        .extend(listed.into_iter().filter(|(_, address)| is_running(address)));
                }
                Err(error) => reason = error,
            }
        }
        found.ok_or(BackupError::NoNameServer { reason })
    }

    /// The address of the leader or master, confirmed to be serving, and its last restore: a Raft group's generation, or the
    /// log position up to which a master was restored, or 0.
    pub(super) fn serving_leader(&self) -> Result<(String, u64), BackupError> {
        let no_leader =
            |reason| BackupError::NoLeader { name: self.config.identity().broker.to_string(), reason };
        let address = self
            .registered()?
            .remove(&MASTER_ID)
            .ok_or_else(|| no_leader("no name server lists one".to_owned()))?;
        let request = RemotingCommand::request(RequestCode::Ready).with_ext(LAST_RESTORE, "1");
        let response = self.call(&address, request).map_err(no_leader)?;
        if response.ext_fields.get(trireme_fields::ROLE) == Some(trireme_fields::FOLLOWER) {
            return Err(no_leader(format!("{address} is not the leader")));
        }
        Ok((
            address,
            response.ext_fields.get(LAST_RESTORE).and_then(|number| number.parse().ok()).unwrap_or(0),
        ))
    }
}

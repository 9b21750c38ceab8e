//! The rehearsal of `mqbroker import`: opens the new store as a broker would, and compares what it would deliver with
//! what RocketMQ would (docs/adr/0063-rehearsed-move.md).
//!
//! Invariant: no configured port is bound, no service runs and nothing registers. Messages are compared by log
//! position, which an import preserves, and RocketMQ's side is read by RocketMQ's rules.

mod accounts;
mod compared_brokers;
mod groups;
mod timers;
mod transactions;

use std::net::SocketAddr;
use std::sync::Arc;

use import::{Rehearsal, RehearsalResult};

use self::compared_brokers::ComparedBrokers;
use crate::config::{BrokerRole, Config};
use crate::error::BrokerError;
use crate::log::LogPorts;
use crate::parts::BrokerParts;
use crate::parts::start_params::StartParams;
use crate::parts::start_params::TestOverrides;

/// Compares the new store with RocketMQ's state. `config` is that of the RocketMQ broker.
pub(crate) async fn compare(config: &Config, rehearsal: &Rehearsal<'_>) -> RehearsalResult {
    let mut comparison = RehearsalResult::default();
    match open(config, rehearsal).await {
        Ok(parts) => {
            let compared = compare_all(
                &ComparedBrokers { trireme: &parts, rocketmq: rehearsal.rocketmq },
                rehearsal,
                &mut comparison,
            );
            parts.pools.workers.stop();
            parts.pools.cold_reads.stop();
            parts.pools.scans.stop();
            if let Err(error) = compared.and(parts.log.close().await.map_err(BrokerError::from)) {
                comparison.lost.push(format!("the comparison failed: {error}. Repeat the command"));
            }
        }
        Err(error) => {
            comparison.lost.push(format!("a broker would not start with this configuration file: {error}"))
        }
    }
    comparison
}

/// Opens the store as a master's, which a bootstrapping replica also does first.
async fn open(config: &Config, rehearsal: &Rehearsal<'_>) -> Result<Arc<BrokerParts>, BrokerError> {
    if config.raft.enabled {
        crate::log::raft::check_config(config)?;
    }
    let mut config = config.clone();
    config.store.root_dir = rehearsal.root.display().to_string();
    (config.raft.enabled, config.store.broker_role) = (false, BrokerRole::AsyncMaster);
    let identity = config.identity();
    let start = StartParams { disk: Arc::clone(&rehearsal.disk), ..StartParams::new(config) };
    // Bind port 0: RocketMQ may still hold the configured ports.
    let metrics = crate::metrics::address(&start.config).map(|address| address.ip());
    for ip in start.config.broker.bind_address.trim().parse().ok().into_iter().chain(metrics) {
        let address = SocketAddr::new(ip, 0);
        start
            .network
            .bind(address)
            .map_err(|error| BrokerError::Bind { address, source: Arc::new(error) })?;
    }
    BrokerParts::open(start, identity, LogPorts::default(), Arc::default(), TestOverrides::default()).await
}

fn compare_all(
    brokers: &ComparedBrokers<'_>,
    rehearsal: &Rehearsal<'_>,
    result: &mut RehearsalResult,
) -> Result<(), BrokerError> {
    groups::compare(brokers, result)?;
    transactions::compare(brokers, result)?;
    timers::compare_progress(brokers, result)?;
    // Reading all timers can take minutes, so it is usually skipped once RocketMQ has stopped.
    if rehearsal.reads_timers {
        timers::compare_pops(brokers, result)?;
    }
    accounts::compare(brokers, rehearsal, result)?;
    let ComparedBrokers { trireme, rocketmq } = brokers;
    for (what, (count, differing)) in [
        ("users", trireme.auth.users.compare(&rocketmq.users)?),
        ("ACLs", trireme.auth.policies.compare(&rocketmq.acls)?),
    ] {
        result.preserved.push(format!("{} {what}", count - differing.len()));
        if let Some(first) = differing.first() {
            result.lost.push(format!(
                "{} of {count} {what} would be missing or differ, such as {first}. Keep authenticationMetadataProvider and \
                 authorizationMetadataProvider in the configuration file, and repeat the command while the broker runs",
                differing.len()
            ));
        }
    }
    Ok(())
}

//! The Prometheus metrics page, with RocketMQ's names, units and labels, built from values that the broker tracks
//! anyway. Source of the names: the page of a RocketMQ 5.3.3 broker.
//!
//! Invariants:
//! - The page is not rendered on network threads, because consumer latency may need disk reads.
//! - No metric has more series than `metricsOtelCardinalityLimit`.
//! - Only the leader exports replicated values, so that a sum over the group counts them once.

mod broker;
mod consumers;
mod lite;
mod messages;
mod page;
mod raft;
mod requests;
mod send_limits;
mod storage;
mod tag_samples;
mod tiered;
mod timers;
mod transactions;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use daemon::metrics::{Collector, DescriptorEncoder, Registry};
use daemon::{MetricsServer, Tasks};

use self::page::MetricsPage;
use crate::admin::lite_lag;
use crate::config::{Config, MetricsExporter, resolve_ip};
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::request::RpcLatency;

pub(crate) fn start(
    tasks: &Tasks,
    parts: &Arc<BrokerParts>,
    latency: Option<&Arc<RpcLatency>>,
) -> Result<(), BrokerError> {
    let Some(address) = address(&parts.config.get()) else { return Ok(()) };
    let mut registry = Registry::default();
    registry.register_collector(Box::new(BrokerCollector {
        parts: Arc::downgrade(parts),
        latency: latency.cloned(),
    }));
    let server = MetricsServer::start_blocking(&parts.runtime, address, &parts.env.network, registry, tasks)?;
    tracing::info!(address = %server.local_addr(), "serving metrics");
    let _ = parts.metrics_address.set(server.local_addr());
    Ok(())
}

pub(crate) fn is_enabled(config: &Config) -> bool {
    config.broker.metrics_exporter == MetricsExporter::Prom
}

pub(crate) fn address(config: &Config) -> Option<SocketAddr> {
    let settings = &config.broker;
    match settings.metrics_exporter {
        MetricsExporter::Disable => None,
        MetricsExporter::Prom => {
            let host = match settings.metrics_host.trim() {
                "" => settings.bind_address.trim(),
                host => host,
            };
            // A name that no longer resolves must not expose the page to other machines.
            let ip = resolve_ip(host).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
            Some(SocketAddr::new(ip, settings.metrics_port))
        }
    }
}

#[derive(Debug)]
struct BrokerCollector {
    parts: Weak<BrokerParts>,
    latency: Option<Arc<RpcLatency>>,
}

impl Collector for BrokerCollector {
    fn encode(&self, page: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(parts) = self.parts.upgrade() else { return Ok(()) };
        let (cluster, broker) = (&*parts.identity.cluster, &*parts.identity.broker);
        let common = [("cluster", cluster), ("node_type", "broker"), ("node_id", broker)];
        let series_max = parts.config.get().broker.metrics_lines_max;
        let mut page = MetricsPage::new(page, &common, series_max);
        broker::write(&parts, &mut page)?;
        storage::write(&parts, &mut page)?;
        tiered::write(&parts, &mut page)?;
        messages::write(&parts, &mut page)?;
        consumers::write_connections(&parts, &mut page)?;
        if parts.log.is_leader() {
            let lite_lags = lite_lag::cached_lags(&parts);
            consumers::write_lag(&parts, &lite_lags, &mut page)?;
            consumers::write_dead_letters(&parts, &mut page)?;
            lite::write(&parts, &lite_lags, &mut page)?;
            timers::write(&parts, &mut page)?;
            transactions::write_open(&parts, &mut page)?;
        }
        transactions::write(&parts, &mut page)?;
        raft::write(&parts, &mut page)?;
        send_limits::write(&parts, &mut page)?;
        requests::write_refusals(&parts.refusals, &mut page)?;
        if let Some(latency) = &self.latency {
            requests::write(latency, &mut page)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_follow_the_bind_address_unless_they_have_their_own() {
        for (keys, expected) in [
            ("", "0.0.0.0"),
            ("bindAddress=127.0.0.1", "127.0.0.1"),
            ("bindAddress=127.0.0.1\nmetricsPromExporterHost=0.0.0.0", "0.0.0.0"),
        ] {
            let keys = daemon::Properties::parse(&format!("metricsExporterType=PROM\n{keys}")).unwrap();
            assert_eq!(address(&Config::parse(&keys).unwrap().0).unwrap().ip().to_string(), expected);
        }
    }
}

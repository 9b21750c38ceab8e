//! The `/metrics` page. Started by the servers when `metricsExporterType=PROM`.

use std::net::SocketAddr;

use net::Network;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use runtime::Runtime;

use crate::error::DaemonError;
use crate::metrics;
use crate::page_server::{PLAIN_TEXT, Page, PageRequest, PageServer};
use crate::tasks::Tasks;

const HINT: &str = "metrics are at /metrics\n";

/// A listening metrics page; it stops with the [`Tasks`] that own it.
#[derive(Debug)]
pub struct MetricsServer(PageServer);

impl MetricsServer {
    /// Listens, and serves the registered metrics until `tasks` stop. Must be called on a tokio runtime.
    pub fn start(
        address: SocketAddr,
        network: &Network,
        registry: Registry,
        tasks: &Tasks,
    ) -> Result<Self, DaemonError> {
        PageServer::start("metrics", address, network, tasks, pages(registry)).map(Self)
    }

    /// Like [`Self::start`], but collects off the network threads, for metrics that may need disk I/O.
    pub fn start_blocking(
        runtime: &Runtime,
        address: SocketAddr,
        network: &Network,
        registry: Registry,
        tasks: &Tasks,
    ) -> Result<Self, DaemonError> {
        PageServer::start_blocking(runtime, "metrics", address, network, tasks, pages(registry)).map(Self)
    }

    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }
}

fn pages(registry: Registry) -> impl Fn(PageRequest<'_>) -> Page + Send + Sync + 'static {
    move |request| match request.path {
        "/metrics" => page(&registry),
        "/" => Page::Text(PLAIN_TEXT, HINT.to_owned()),
        _ => Page::Missing(HINT),
    }
}

fn page(registry: &Registry) -> Page {
    match metrics::encode_page(registry) {
        Ok(text) => Page::Text(prometheus_text::CONTENT_TYPE, text),
        Err(_) => Page::Failed("failed to encode the metrics\n"),
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;

    #[test]
    fn the_page_shows_what_is_registered() {
        let requests = Counter::<u64>::default();
        requests.inc_by(5);
        let mut registry = Registry::default();
        registry.register("requests", "requests", requests);
        let Page::Text(content_type, text) = page(&registry) else { panic!("no page") };
        assert_eq!(content_type, "text/plain; version=0.0.4; charset=utf-8");
        assert!(text.ends_with("requests_total 5\n"), "{text}");
    }
}

//! Detects whether a broker is Trireme, RocketMQ 4 or RocketMQ 5. RocketMQ has none of Trireme's extra requests, and
//! RocketMQ 4 also stores fewer kinds of metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use protocol::body::KVTable;
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::error::AdminError;
use crate::session::Session;

/// RocketMQ fails status requests until it takes its first sample, a second after startup.
const FIRST_SAMPLE_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerKind {
    Trireme,
    RocketMq4,
    RocketMq5,
}

impl BrokerKind {
    pub async fn detect(session: &Session, address: &str) -> Result<Self, AdminError> {
        Ok(match fetch_runtime_stats(session, address).await?.get("brokerVersionDesc") {
            Some(version) if version.starts_with("Trireme") => Self::Trireme,
            Some(version) if version.starts_with("V4_") => Self::RocketMq4,
            _ => Self::RocketMq5,
        })
    }
}

/// Fetches the broker's runtime statistics, which `mqadmin brokerStatus` prints.
pub(super) async fn fetch_runtime_stats(
    session: &Session,
    address: &str,
) -> Result<BTreeMap<String, String>, AdminError> {
    let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo);
    let mut response = session.fetch_body::<KVTable>(address, request.clone()).await;
    if response.as_ref().is_err_and(|error| error.has_code(ResponseCode::SystemError)) {
        tokio::time::sleep(FIRST_SAMPLE_DELAY).await;
        response = session.fetch_body(address, request).await;
    }
    Ok(response?.table)
}

pub(super) fn status_number(status: &BTreeMap<String, String>, key: &str) -> anyhow::Result<i64> {
    let value = status.get(key).and_then(|value| value.parse().ok());
    value.with_context(|| format!("its status has no {key}: see mqadmin brokerStatus"))
}

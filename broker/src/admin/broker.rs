//! Requests of operators about the broker itself.

use std::sync::Arc;

use protocol::body::{Body, KVTable};

use super::runtime_info;
use crate::parts::BrokerParts;
use crate::request::{Answer, Request, success};

/// GET_BROKER_RUNTIME_INFO.
pub(super) fn runtime_info(parts: &Arc<BrokerParts>, _request: &Request) -> Answer {
    Ok(success().with_body(KVTable { table: runtime_info::table(parts)? }.encode()))
}

/// GET_BROKER_HA_STATUS.
pub(super) fn ha_status(parts: &Arc<BrokerParts>, _request: &Request) -> Answer {
    Ok(success().with_body(parts.log.ha_status().encode()))
}

/// CLEAN_EXPIRED_CONSUMEQUEUE: consume queues follow the log's deletions here, so there is nothing to clean.
pub(super) fn clean_expired_queues(_parts: &Arc<BrokerParts>, _request: &Request) -> Answer {
    Ok(success())
}

/// DELETE_EXPIRED_COMMITLOG: deletes the expired files of this broker now, whatever the hour.
pub(super) async fn delete_expired(parts: Arc<BrokerParts>, _request: Request) -> Answer {
    let deleted = parts.log.delete_expired().await?;
    tracing::info!(deleted, "deleted expired files on request");
    Ok(success())
}

//! Admin requests about the broker itself.

use std::sync::Arc;

use protocol::body::{Body, KVTable};
use protocol::trireme_fields::LAST_MIDNIGHT_MS;

use super::runtime_info;
use crate::error::BrokerError;
use crate::parts::BrokerParts;
use crate::request::{HandlerResult, Request, success};
use crate::stats::last_backup;

pub(super) fn runtime_info(parts: &Arc<BrokerParts>, request: &Request) -> HandlerResult {
    let mut table = runtime_info::table(parts)?;
    if !request.command.ext_fields.contains(LAST_MIDNIGHT_MS) {
        table.remove(LAST_MIDNIGHT_MS);
    }
    Ok(success().with_body(KVTable { table }.encode()))
}

pub(super) fn ha_status(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    Ok(success().with_body(parts.log.ha_status().encode()))
}

/// RECORD_BACKUP: `mqadmin backup` has completed a backup of this broker, or of another replica of its group.
pub(super) fn record_backup(parts: &Arc<BrokerParts>, _request: &Request) -> HandlerResult {
    last_backup::record(&*parts.env.disk, &parts.startup_config.root_dir(), parts.runtime.unix_ms())
        .map_err(|error| BrokerError::Disk(Arc::new(error)))?;
    Ok(success())
}

/// CLEAN_EXPIRED_CONSUMEQUEUE: deletes empty light queues (RocketMQ's LMQ). Consume queues are trimmed with the log anyway.
pub(super) async fn clean_expired_queues(parts: Arc<BrokerParts>, _request: Request) -> HandlerResult {
    if parts.log.is_leader() {
        let deleted = parts.produce.writer.delete_empty_light_queues().await?;
        tracing::info!(deleted, "deleted light queues without messages on request");
    }
    Ok(success())
}

/// DELETE_EXPIRED_COMMITLOG: deletes this broker's expired segments now, without waiting for `deleteWhen`.
pub(super) async fn delete_expired(parts: Arc<BrokerParts>, _request: Request) -> HandlerResult {
    // Retention spares unread messages, so it must see the latest consumer offsets.
    parts.retention.pin.unread.invalidate_cache();
    let deleted = parts.log.delete_expired().await?;
    tracing::info!(deleted, "deleted expired files on request");
    Ok(success())
}

//! Converts what earlier releases have stored. `tables` reads the Raft logs of the first release, for `mqbroker --beginNewGroup`.

mod tables;

use std::collections::BTreeMap;

use protocol::json::Value;
use store_dir::{StoreLifeStage, WritableStoreDir};
pub(crate) use tables::LegacyFormat;

use crate::config::queue_mapping::QueueMapping;

/// Drops static topic mappings that no longer match their topics. Releases up to 0.2.0 changed the topics of a store from
/// RocketMQ, but not its mappings.
pub(crate) fn drop_outdated_mappings(
    store: &WritableStoreDir,
    mappings: &mut BTreeMap<String, QueueMapping>,
    topics: &Value,
) {
    // Only a store that Trireme has already run on can have that mismatch.
    if store.facts().usage != StoreLifeStage::Served || store.facts().is_import {
        return;
    }
    mappings.retain(|topic, mapping| {
        let queues = topics.get(topic).and_then(|config| config.get("writeQueueNums")?.as_i64());
        let fits = queues.is_none_or(|queues| usize::try_from(queues) == Ok(mapping.queues.len()));
        if !fits {
            tracing::warn!(topic, "ignoring a static mapping: the topic was recreated or resized since");
        }
        fits
    });
}

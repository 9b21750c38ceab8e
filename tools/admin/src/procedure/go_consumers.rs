//! Detects Go remoting consumers at a RocketMQ broker. While closed to producers, such a broker refuses retry messages.
//! The Go client mistakes the refusal for success, and so loses them.

use std::collections::{BTreeMap, BTreeSet};

use protocol::LanguageCode;
use protocol::body::{Connection, ConsumerConnection, MessageModel};

use super::{PERMISSION_KEY, join_commas};

/// The version with which RocketMQ's proxy registers gRPC clients. Source: RocketMQ `MQVersion.Version.V5_0_0`.
const GRPC_CLIENT_VERSION: i32 = 413;

/// The groups with a Go remoting consumer, except broadcasting ones, which have no retries.
pub(super) fn groups(consumers: &BTreeMap<String, ConsumerConnection>) -> BTreeSet<String> {
    let is_go = |connection: &Connection| {
        connection.language == LanguageCode::Go && connection.version < GRPC_CLIENT_VERSION
    };
    let retrying =
        consumers.iter().filter(|(_, members)| members.message_model != Some(MessageModel::Broadcasting));
    let affected = retrying.filter(|(_, members)| members.connection_set.iter().any(is_go));
    affected.map(|(group, _)| group.clone()).collect()
}

/// The error text that explains why the broker is not closed; `None` if `groups` is empty.
pub(super) fn reason_not_to_close(name: &str, groups: &BTreeSet<String>) -> Option<String> {
    (!groups.is_empty()).then(|| format!(
        "{name} stays open, because a closed RocketMQ broker refuses retries, and the Go consumers of these groups would then \
         drop each message that they fail to process: {}. To accept that, first run mqadmin updateBrokerConfig -b {name} -k {PERMISSION_KEY} -v 4. \
         An import needs no drain: see docs/deploy/move-in.md",
        join_commas(groups)
    ))
}

pub(super) fn loss_warning(name: &str, groups: &BTreeSet<String>) -> String {
    format!(
        "the Go consumers of these groups drop each message that they fail to process while {name} is closed: {}. To deliver those messages \
         again, open it with mqadmin addBroker -b {name}, and rewind the groups with mqadmin resetOffsetByTime",
        join_commas(groups)
    )
}

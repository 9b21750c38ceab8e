//! The body of a registration. It normally lists all topics, so that one registration restores a restarted name server.
//! After a change, only the changed topics are sent if the name server supports that
//! (docs/design/replication.md#saving-the-tables).

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::body::{
    Body, DataVersion, RegisterBrokerBody, TopicConfig, TopicConfigAndMappingSerializeWrapper,
};
use protocol::perm;
use runtime::Runtime;
use tokio::sync::OnceCell;

use crate::log::Registration;
use crate::metadata::topic::{Topic, TopicTable};

/// A longer body is compressed: a frame is limited to 16 MiB.
const PLAIN_BYTES_MAX: usize = 4 << 20;

/// Encodes the body, once for all name servers.
#[derive(Debug)]
pub(super) struct RegistrationBody {
    topics: Arc<TopicTable>,
    /// The broker's name.
    broker: Arc<str>,
    /// The last body with all topics, and its version.
    last: Mutex<Option<(DataVersion, Arc<OnceCell<EncodedBody>>)>>,
}

/// What a registration reports besides the topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RegistrationState {
    /// The broker id, and a replica's Raft term.
    pub(super) role: Registration,
    /// The broker's permission, which masks each topic's.
    pub(super) permission: i32,
}

#[derive(Debug, Clone)]
pub(super) struct EncodedBody {
    pub(super) bytes: Bytes,
    pub(super) is_compressed: bool,
    /// This process's count of topic changes, from which the next incremental registration continues.
    pub(super) revision: u64,
}

impl RegistrationBody {
    pub(super) fn new(topics: Arc<TopicTable>, broker: Arc<str>) -> Self {
        Self { topics, broker, last: Mutex::default() }
    }

    pub(super) async fn full(&self, state: RegistrationState, runtime: &Runtime) -> EncodedBody {
        let (version, revision, all, body) = {
            let topics = self.topics.read();
            let version = registered_version(topics.version(), state);
            let revision = topics.revision();
            let mut last = self.last.lock();
            last.take_if(|(cached_version, _)| *cached_version != version);
            let (_, body) = last.get_or_insert_with(|| (version, Arc::default()));
            if let Some(encoded) = body.get() {
                return EncodedBody { revision, ..encoded.clone() };
            }
            (version, revision, topics.iter().cloned().collect::<Vec<_>>(), Arc::clone(body))
        };
        let broker = Arc::clone(&self.broker);
        let encoding = move || encode(&broker, &all, version, state.permission, revision);
        // Encoding 100,000 topics takes a second, too long for a network thread.
        EncodedBody { revision, ..body.get_or_init(|| runtime.run_blocking(encoding)).await.clone() }
    }

    /// The body with the topics changed since revision `since`; `None` if that history is gone.
    pub(super) fn incremental(&self, state: RegistrationState, since: u64) -> Option<EncodedBody> {
        let topics = self.topics.read();
        let changed: Vec<_> = topics.changed_since(since)?.cloned().collect();
        let (version, revision) = (registered_version(topics.version(), state), topics.revision());
        drop(topics);
        Some(encode(&self.broker, &changed, version, state.permission, revision))
    }
}

fn encode(
    broker: &str,
    topics: &[Arc<Topic>],
    version: DataVersion,
    permission: i32,
    revision: u64,
) -> EncodedBody {
    let restrict = |config: &TopicConfig| TopicConfig {
        perm: config.perm & (permission | perm::INHERIT),
        ..config.clone()
    };
    let configs = topics.iter().map(|topic| (topic.name().to_owned(), restrict(&topic.config)));
    let mapping = |topic: &Arc<Topic>| {
        topic.mapping().map(|mapping| (topic.name().to_owned(), mapping.info(topic.name(), broker)))
    };
    let wrapper = TopicConfigAndMappingSerializeWrapper {
        data_version: version,
        topic_config_table: configs.collect(),
        topic_queue_mapping_info_map: topics.iter().filter_map(mapping).collect(),
        ..TopicConfigAndMappingSerializeWrapper::default()
    };
    let body =
        RegisterBrokerBody { topic_config_serialize_wrapper: wrapper, ..RegisterBrokerBody::default() };
    let bytes = body.encode();
    let is_compressed = bytes.len() > PLAIN_BYTES_MAX;
    EncodedBody {
        bytes: if is_compressed { body.encode_compressed() } else { bytes },
        is_compressed,
        revision,
    }
}

/// The data version to register. A name server skips the topics if it knows the version, so the broker's permission is
/// added to the timestamp, which is stable across restarts. The term fences old leaders: a name server rejects broker id 0
/// from an older term.
fn registered_version(topics: &DataVersion, state: RegistrationState) -> DataVersion {
    DataVersion {
        state_version: state.role.term.unwrap_or(topics.state_version),
        timestamp: topics.timestamp + i64::from(state.permission),
        ..*topics
    }
}

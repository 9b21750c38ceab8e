//! Whether consumers pop a topic or pull it, as an administrator sets it with `setConsumeMode`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use disk::{Bug, planted};
use parking_lot::RwLock;
use protocol::body::{MessageRequestModeSerializeWrapper, SetMessageRequestModeRequestBody};
use protocol::json::Json;
use protocol::{RequestCode, topic};
use serde::{Deserialize, Serialize};

use crate::config::{Config, RequestMode};
use crate::state::{
    Change, DeletedObject, Effect, Persistence, StateError, Table, TableFile, TableId, as_text, decode,
    pretty, read_file,
};

const TABLE: TableId = TableId::RequestModes;
/// A consumer in this mode gets messages with POP_MESSAGE.
pub(super) const POP: &str = "POP";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SetMode(#[serde(with = "as_text")] pub(super) SetMessageRequestModeRequestBody);

impl From<SetMode> for Change {
    fn from(change: SetMode) -> Self {
        Self::new(TABLE, &change)
    }
}

/// Topic → group → how the group consumes.
type Modes = BTreeMap<String, BTreeMap<String, SetMessageRequestModeRequestBody>>;

fn set(modes: &mut Modes, SetMode(mode): SetMode) {
    modes.entry(mode.topic.clone()).or_default().insert(mode.consumer_group.clone(), mode);
}

#[derive(Debug, Default)]
pub(crate) struct RequestModes {
    modes: RwLock<Modes>,
    /// The number of changes, so that an unchanged file is not rewritten.
    revision: AtomicU64,
}

impl RequestModes {
    pub(super) fn get(&self, topic: &str, group: &str) -> Option<SetMessageRequestModeRequestBody> {
        self.modes.read().get(topic)?.get(group).cloned()
    }

    /// How a group consumes a topic: as it was set, or else by default. Retry topics are always pulled.
    pub(super) fn effective(
        &self,
        config: &Config,
        topic: &str,
        group: &str,
    ) -> SetMessageRequestModeRequestBody {
        self.get(topic, group).unwrap_or_else(|| {
            let mut mode = SetMessageRequestModeRequestBody::default();
            let pops =
                config.broker.default_request_mode == RequestMode::Pop && !planted(Bug::DefaultModeIgnored);
            if pops && !topic::is_retry(topic) {
                (mode.mode, mode.pop_share_queue_num) = (POP.to_owned(), config.broker.default_pop_shared_by);
            }
            mode
        })
    }

    pub(crate) fn pops(&self, config: &Config, topic: &str, group: &str) -> bool {
        self.effective(config, topic, group).mode == POP
    }

    /// The number of group and topic pairs with a configured mode.
    pub(super) fn count(&self) -> usize {
        self.modes.read().values().map(BTreeMap::len).sum()
    }

    pub(super) fn body(&self) -> MessageRequestModeSerializeWrapper {
        MessageRequestModeSerializeWrapper { message_request_mode_map: self.modes.read().clone() }
    }

    fn replace(&self, text: &[u8]) -> Result<bool, StateError> {
        let body: MessageRequestModeSerializeWrapper = read_file(TABLE, text)?;
        let mut modes = self.modes.write();
        let differs = *modes != body.message_request_mode_map;
        *modes = body.message_request_mode_map;
        self.revision.fetch_add(u64::from(differs), Relaxed);
        Ok(differs)
    }
}

impl Table for RequestModes {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        set(&mut self.modes.write(), decode(TABLE, change)?);
        self.revision.fetch_add(1, Relaxed);
        Ok(Vec::new())
    }

    fn remove_deleted(&self, deleted: DeletedObject<'_>) {
        let mut modes = self.modes.write();
        let before = modes.values().map(BTreeMap::len).sum::<usize>();
        match deleted {
            DeletedObject::Topic(topic) => drop(modes.remove(topic)),
            DeletedObject::Group(group) => {
                modes.values_mut().for_each(|groups| drop(groups.remove(group)));
                modes.retain(|_, groups| !groups.is_empty());
            }
            DeletedObject::Offsets(_) => {}
        }
        let is_changed = modes.values().map(BTreeMap::len).sum::<usize>() != before;
        self.revision.fetch_add(u64::from(is_changed), Relaxed);
    }

    fn snapshot(&self) -> Vec<u8> {
        self.body().to_json().to_vec()
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.replace(snapshot).map(drop)
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::default()))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for RequestModes {
    fn name(&self) -> &'static str {
        "messageRequestMode.json"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllMessageRequestMode)
    }

    /// RocketMQ 4 has no such table.
    fn is_optional(&self) -> bool {
        true
    }

    fn persistence(&self) -> Persistence {
        Persistence::WriteAhead
    }

    fn text_after_changes(&self, changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        let before = self.modes.read().clone();
        let mut after = before.clone();
        for change in changes {
            set(&mut after, decode(TABLE, change)?);
        }
        let body = MessageRequestModeSerializeWrapper { message_request_mode_map: after };
        Ok((body.message_request_mode_map != before).then(|| pretty(&body.to_json())))
    }

    fn text(&self) -> Vec<u8> {
        pretty(&self.snapshot())
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        self.replace(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_mode_is_for_groups_without_one_and_not_for_retry_topics() {
        let (modes, mut config) = (RequestModes::default(), Config::default());
        assert!(!modes.pops(&config, "T", "G"));
        config.broker.default_request_mode = RequestMode::Pop;
        let pulls = SetMessageRequestModeRequestBody {
            topic: "T".into(),
            consumer_group: "H".into(),
            ..Default::default()
        };
        modes.apply(&Change::from(SetMode(pulls)).bytes).unwrap();
        let cases = [("T", "G"), ("T", "H"), ("%RETRY%G", "G")];
        assert_eq!(cases.map(|(topic, group)| modes.pops(&config, topic, group)), [true, false, false]);
    }

    #[test]
    fn a_mode_goes_with_its_topic_and_with_its_group() {
        let modes = RequestModes::default();
        for deleted in [DeletedObject::Topic("T"), DeletedObject::Group("G")] {
            let mode = SetMessageRequestModeRequestBody {
                topic: "T".into(),
                consumer_group: "G".into(),
                ..SetMessageRequestModeRequestBody::default()
            };
            modes.apply(&Change::from(SetMode(mode)).bytes).unwrap();
            modes.remove_deleted(DeletedObject::Topic("U"));
            assert!(modes.get("T", "G").is_some());
            let before = modes.revision();
            modes.remove_deleted(deleted);
            assert!(modes.get("T", "G").is_none() && modes.body().message_request_mode_map.is_empty());
            assert!(modes.revision() > before, "its file is written");
        }
    }
}

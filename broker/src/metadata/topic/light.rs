//! Light queues as the topics of requests. They need no creation, and have neither a row in the table nor a route.
//!
//! Always true: an ordinary topic named `%LMQ%…`, which could be created while light queues were disabled, stays an ordinary one.

use std::sync::Arc;

use protocol::{RemotingCommand, light_queue, perm, topic};
use store::MessageStore;

use super::table::{Topic, TopicTable};
use super::writer::TopicWriter;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::metadata::consumer_group::require_light_queues;
use crate::metadata::consumer_offset::LIGHT_GROUP_SEPARATOR;

impl TopicTable {
    /// A topic of the table, or a light queue. A light queue that has messages can be read even if light queues are disabled. A lite
    /// topic has the permissions of its parent.
    pub(crate) fn get_or_light(
        &self,
        name: &str,
        store: &MessageStore,
        config: &LiveConfig,
    ) -> Option<Arc<Topic>> {
        let known = self.get(name);
        if known.is_some() || !light_queue::is_light(name) || self.check_light_name(name, store).is_err() {
            return known;
        }
        if require_light_queues(&config.get()).is_err() && store.light().get(name).is_none() {
            return None;
        }
        let perm = match light_queue::lite_topic_of(name) {
            Some((parent, _)) => self.get(parent)?.config.perm,
            None => perm::READ,
        };
        Some(Arc::new(Topic::light(name, perm)))
    }

    /// Checks that consumers could read a light queue of this name, and keep offsets in it.
    pub(crate) fn check_light_name(&self, name: &str, store: &MessageStore) -> Result<(), BrokerError> {
        light_queue::validate(name)?;
        let allowed = if name.contains(LIGHT_GROUP_SEPARATOR) {
            "a name without @%LMQ%"
        } else if self.get(name).is_some() || store.find_queue(name, 0).is_some() {
            "a name that no ordinary topic has; delete that topic first"
        } else {
            return Ok(());
        };
        Err(BrokerError::Parameter { name: "light queue", value: name.to_owned(), allowed })
    }
}

impl TopicWriter {
    /// A topic of the table, or a light queue.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<Topic>> {
        self.table.get_or_light(name, &self.store, &self.config)
    }

    /// Refuses to create a topic that would hide a light queue, or to delete a lite topic.
    pub(super) fn check_not_light(&self, name: &str) -> Result<(), BrokerError> {
        if light_queue::is_light(name) && self.find(name).is_some_and(|topic| topic.is_light()) {
            let allowed = "a name without %LMQ%: a light queue needs no creation, and a lite topic expires";
            return Err(BrokerError::Parameter { name: "topic", value: name.to_owned(), allowed });
        }
        Ok(())
    }
}

/// The light queue that a request means, if it has the field `liteTopic` beside its topic.
pub(crate) fn lite_queue_of(request: &RemotingCommand, parent: &str) -> Result<Option<String>, BrokerError> {
    let name = request.ext_fields.get(light_queue::LITE_TOPIC_FIELD).filter(|name| !name.is_empty());
    let Some(name) = name else { return Ok(None) };
    // The guard has checked the parent, so it must not be able to name another one.
    topic::validate(parent)?;
    light_queue::validate_lite_topic(name)?;
    Ok(Some(light_queue::queue_of(parent, name)))
}

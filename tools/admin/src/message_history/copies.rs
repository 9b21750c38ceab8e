//! Queries a cluster's brokers for the copies of a message: the records that share its unique key, such as its half
//! message, delayed message, retries and dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use protocol::body::{GroupList, QueryConsumeQueueResponseBody};
use protocol::header::{QueryConsumeQueueRequestHeader, QueryTopicConsumeByWhoRequestHeader};
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, ResponseCode, properties, topic};
use serde::de::DeserializeOwned;

use super::origin::original_topic;
use crate::concurrency::call_all;
use crate::error::AdminError;
use crate::key_search::{KeySearch, SearchCursor, StoreLocation, sort_and_dedup};
use crate::messages::LocatedMessage;
use crate::session::{Session, preferred_address};

const OTHER_BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// The masters of a message's cluster. A client may send a retry or a dead letter to any of them.
pub(super) struct ClusterBrokers<'a> {
    pub(super) session: &'a Session,
    /// Addresses by broker name.
    pub(super) addresses: BTreeMap<String, String>,
}

impl<'a> ClusterBrokers<'a> {
    pub(super) async fn for_message(
        session: &'a Session,
        found: &LocatedMessage,
    ) -> Result<Self, AdminError> {
        let all = session.registered_brokers().await?;
        let cluster = all.get(&found.broker).map(|broker| &broker.cluster);
        let of_cluster = all.values().filter(|broker| Some(&broker.cluster) == cluster);
        let mut addresses: BTreeMap<_, _> = of_cluster
            .filter_map(|broker| Some((broker.broker_name.clone(), preferred_address(broker)?)))
            .collect();
        addresses.entry(found.broker.clone()).or_insert_with(|| found.address.clone());
        Ok(Self { session, addresses })
    }

    /// Removes the unresponsive brokers, so that each times out only once, and returns their names. Always keeps
    /// `home_broker`, which stores the message.
    pub(super) async fn remove_unresponsive(&mut self, home_broker: &str, topic: &str) -> Vec<String> {
        let brokers = &*self;
        let others = brokers.addresses.iter().filter(|(name, _)| *name != home_broker);
        let unresponsive = call_all(others, |(name, address)| async move {
            let response =
                tokio::time::timeout(OTHER_BROKER_TIMEOUT, brokers.groups_at_broker(address, topic)).await;
            (!matches!(response, Ok(Ok(_)))).then(|| name.clone())
        });
        let unresponsive: Vec<String> = unresponsive.await.into_iter().flatten().collect();
        self.addresses.retain(|name, _| !unresponsive.contains(name));
        unresponsive
    }

    pub(super) fn address(&self, broker: &str) -> Result<&str, AdminError> {
        let address = self.addresses.get(broker).map(String::as_str);
        address.ok_or_else(|| AdminError::BrokerUnknown { broker: broker.to_owned() })
    }

    /// The groups that subscribe to a topic or have offsets in it, on any broker.
    pub(super) async fn groups_of_topic(&self, topic: &str) -> Result<BTreeSet<String>, AdminError> {
        let mut groups = BTreeSet::new();
        for list in call_all(self.addresses.values(), |address| self.groups_at_broker(address, topic)).await {
            groups.extend(list?.group_list);
        }
        Ok(groups)
    }

    async fn groups_at_broker(&self, address: &str, topic: &str) -> Result<GroupList, AdminError> {
        let header = QueryTopicConsumeByWhoRequestHeader { topic: topic.into() };
        let request = RemotingCommand::request_with(RequestCode::QueryTopicConsumeByWho, &header);
        self.session.fetch_body(address, request).await
    }

    /// The copies of `first` in a topic, on all brokers, oldest first and without their bodies. Copies that are older than
    /// `first` may be missing.
    pub(super) async fn copies(
        &self,
        topic: &str,
        first: &LocatedMessage,
    ) -> Result<Vec<LocatedMessage>, AdminError> {
        let mut copies = Vec::new();
        for broker in self.addresses.keys() {
            copies.append(&mut self.copies_at_broker(broker, topic, first).await?);
        }
        sort_and_dedup(&mut copies);
        Ok(copies)
    }

    pub(super) async fn copies_at_broker(
        &self,
        broker: &str,
        topic: &str,
        first: &LocatedMessage,
    ) -> Result<Vec<LocatedMessage>, AdminError> {
        let Some(cursor) = self.cursor(broker, topic, first)? else { return Ok(Vec::new()) };
        cursor.since(StoreLocation::from_message(first)).search_remaining(self.session).await
    }

    /// The copies in these topics that precede `last` on these brokers. Searches backwards until `should_stop` holds.
    pub(super) async fn copies_before(
        &self,
        brokers: &[&str],
        topics: &[&str],
        last: &LocatedMessage,
        should_stop: impl Fn(&[LocatedMessage]) -> bool,
    ) -> Result<Vec<LocatedMessage>, AdminError> {
        let mut cursors = Vec::new();
        for broker in brokers {
            for topic in topics {
                let Some(mut cursor) = self.cursor(broker, topic, last)? else { continue };
                if *broker == last.broker {
                    cursor.before = Some(last.message.physical_offset + 1);
                }
                cursors.push(cursor);
            }
        }
        let mut search = KeySearch::new(self.session);
        let copies = search.search_backwards(cursors, should_stop).await;
        search.failure.map_or(Ok(copies), Err)
    }

    pub(super) async fn is_indexed(&self, found: &LocatedMessage) -> Result<bool, AdminError> {
        let Some(mut cursor) = self.cursor(&found.broker, &found.message.topic, found)? else {
            return Ok(false);
        };
        cursor.before = Some(found.message.physical_offset + 1);
        cursor.skips_unqueued_messages = false;
        Ok(!cursor.since(StoreLocation::from_message(found)).search_remaining(self.session).await?.is_empty())
    }

    /// A search for the copies of a message; `None` if it has no unique key.
    fn cursor(
        &self,
        broker: &str,
        topic: &str,
        found: &LocatedMessage,
    ) -> Result<Option<SearchCursor>, AdminError> {
        let address = self.address(broker)?;
        let key = found.message.properties.get(properties::UNIQ_KEY);
        let mut cursor = key.map(|key| SearchCursor::new(broker, address, topic, key));
        // The copy in the original topic proves a commit or delivery, even after that topic was deleted.
        if let Some(cursor) = &mut cursor
            && broker == found.broker
            && topic != found.message.topic
            && topic == original_topic(&found.message)
        {
            cursor.skips_unqueued_messages = false;
        }
        Ok(cursor)
    }

    /// Whether a message is missing from its consume queue for a reason other than retention.
    pub(super) async fn is_removed_from_queue(&self, found: &LocatedMessage) -> bool {
        let message = &found.message;
        match self.unit(found).await {
            Ok(QueryConsumeQueueResponseBody { min_queue_index, queue_data: Some(units), .. }) => {
                let position = message.physical_offset.cast_signed();
                min_queue_index <= message.queue_offset.cast_signed()
                    && units.first().is_none_or(|unit| unit.physic_offset != position)
            }
            Ok(_) => false,
            // Brokers use this code for a queue that does not exist.
            Err(error) => error.has_code(ResponseCode::SystemError),
        }
    }

    /// The message's consume queue entry.
    async fn unit(&self, found: &LocatedMessage) -> Result<QueryConsumeQueueResponseBody, AdminError> {
        let header = QueryConsumeQueueRequestHeader {
            topic: Some(found.message.topic.as_str().into()),
            queue_id: found.message.queue_id,
            index: found.message.queue_offset.cast_signed(),
            count: 1,
            consumer_group: None,
        };
        let request = RemotingCommand::request_with(RequestCode::QueryConsumeQueue, &header);
        self.session.fetch_body(self.address(&found.broker)?, request).await
    }

    /// The delivery time of a message in the delay level topic or the timer topic.
    pub(super) async fn due_ms(&self, pending: &LocatedMessage) -> Option<i64> {
        let message = &pending.message;
        if message.topic == topic::TIMER {
            // RocketMQ rounds a due time that falls on a whole second down to the previous second.
            let out_ms: i64 = message.properties.get(properties::TIMER_OUT_MS)?.parse().ok()?;
            return Some(if out_ms % 1_000 == 0 { out_ms.saturating_add(1_000) } else { out_ms });
        }
        // A delay level's consume queue stores the due time in the tag code field.
        self.unit(pending).await.ok()?.queue_data?.first().map(|entry| entry.tags_code)
    }

    /// The response to GET_MESSAGE_STATES; `None` if the broker does not support the request, or the user may not send
    /// it.
    pub(super) async fn states<T: DeserializeOwned>(
        &self,
        found: &LocatedMessage,
        group: &str,
    ) -> Result<Option<T>, AdminError> {
        self.states_at_broker(
            &found.broker,
            message_request(RequestCode::GetMessageStates, &found.message, group),
        )
        .await
    }

    /// Like [`Self::states`], with a request that the caller has built.
    pub(super) async fn states_at_broker<T: DeserializeOwned>(
        &self,
        broker: &str,
        request: RemotingCommand,
    ) -> Result<Option<T>, AdminError> {
        match self.session.call(self.address(broker)?, request).await {
            Ok(response) => Ok(serde_json::from_slice(&response.body).ok()),
            Err(error) if error.has_code(ResponseCode::RequestCodeNotSupported) => Ok(None),
            Err(error) if error.has_code(ResponseCode::NoPermission) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Builds a request that identifies a message, by its queue and offset, and a consumer group.
pub(super) fn message_request(code: RequestCode, message: &MessageExt, group: &str) -> RemotingCommand {
    RemotingCommand::request(code)
        .with_ext("topic", &message.topic)
        .with_ext("queueId", &message.queue_id.to_string())
        .with_ext("queueOffset", &message.queue_offset.to_string())
        .with_ext("consumerGroup", group)
}

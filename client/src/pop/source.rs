//! The POP and NOTIFICATION requests to one broker name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::body::SubscriptionData;
use protocol::header::{
    NotificationRequestHeader, NotificationResponseHeader, PopMessageRequestHeader, PopMessageResponseHeader,
};
use protocol::message::{MessageExt, MessageView};
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::config::PopConfig;
use super::received::Received;
use crate::client::ClientInner;
use crate::error::{ClientError, Error};
use crate::subscription;

/// The maximum number of messages per pop. Source: RocketMQ 5.3.3 `PopMessageProcessor`.
pub(super) const POP_BATCH_MAX: usize = 32;
/// The queue id that stands for all queues.
const ALL_QUEUES: i32 = -1;
/// Makes the broker use its own clock. Otherwise it would drop the requests of a client whose clock is behind.
const BORN_TIME_UNSET: i64 = 0;
/// The backoff after a broker reports that it can hold no more requests.
const POLLING_FULL_BACKOFF: Duration = Duration::from_millis(500);
/// How often a consumer renews its filter, which a broker remembers for a minute after its last use.
const FILTER_RENEWAL_INTERVAL: Duration = Duration::from_secs(15);

/// The state that a POP consumer shares with its tasks and its received messages.
#[derive(Debug)]
pub(super) struct PopSource {
    pub(super) client: Arc<ClientInner>,
    pub(super) config: PopConfig,
    pub(super) subscription: SubscriptionData,
    /// Notifies the consumer of an acknowledgement.
    pub(super) acknowledged: Notify,
}

/// The messages of one pop, and an error for each that cannot be decoded.
pub(super) type PoppedMessages = Vec<Result<Received, Error>>;

impl PopSource {
    /// Pops the available messages without waiting. An ordered queue repeats its last delivery for the same
    /// `attempt_id`.
    pub(super) async fn pop(
        self: &Arc<Self>,
        broker: &str,
        count: usize,
        attempt_id: &str,
    ) -> Result<PoppedMessages, ClientError> {
        let config = &self.config;
        let header = PopMessageRequestHeader {
            consumer_group: config.group.as_str().into(),
            topic: config.topic.as_str().into(),
            queue_id: ALL_QUEUES,
            max_msg_nums: i32::try_from(count).unwrap_or(i32::MAX),
            invisible_time: millis(config.invisible_time),
            born_time: BORN_TIME_UNSET,
            init_mode: i32::from(config.starts_at_end),
            exp_type: self.subscription.expression_type.as_deref().map(Into::into),
            exp: Some(self.subscription.sub_string.as_str().into()),
            order: config.is_ordered,
            attempt_id: config.is_ordered.then(|| attempt_id.into()),
            ..PopMessageRequestHeader::default()
        };
        let (request, requested_at) =
            (RemotingCommand::request_with(RequestCode::PopMessage, &header), Instant::now());
        let empty_codes =
            [ResponseCode::PollingTimeout, ResponseCode::PollingFull, ResponseCode::PullNotFound];
        let response = match self.call(broker, request, Duration::ZERO).await {
            Err(error) if error.response_code().is_some_and(|code| empty_codes.contains(&code)) => {
                return Ok(Vec::new());
            }
            outcome => outcome?,
        };
        let (mut popped, mut blocked) = (Vec::new(), BTreeSet::new());
        // Trireme's brokers set this for a redelivery whose `reconsume_times` is still 0.
        let has_redelivered = response.ext_fields.contains(trireme_fields::REDELIVERED);
        for decoded in self.decode(broker, &response, requested_at)? {
            match decoded {
                Ok(later) if blocked.contains(&later.queue_id) => {}
                Ok(other) if !subscription::matches(&self.subscription, &other) => {
                    let is_first_delivery = other.reconsume_times == 0 && !has_redelivered;
                    if is_first_delivery && subscription::matches_tag_hash(&self.subscription, &other) {
                        // A tag hash collision: skip the message. If the ack fails, it ends as a dead letter.
                        drop(other.ack().await);
                        continue;
                    }
                    // Brokers do not filter redeliveries. The message matched the filter of the member that first popped it.
                    let (group, id) = (&config.group, other.message_id());
                    tracing::warn!(
                        group,
                        id,
                        "a redelivered message does not match the tag filter, and is not acknowledged"
                    );
                    if config.is_ordered {
                        blocked.insert(other.queue_id);
                    }
                }
                decoded => popped.push(decoded),
            }
        }
        Ok(popped)
    }

    /// Waits up to `hold` until the broker may have messages, without popping any.
    pub(super) async fn wait_for_notification(
        &self,
        broker: &str,
        hold: Duration,
        attempt_id: &str,
    ) -> Result<(), ClientError> {
        let response = self.call(broker, self.notification(hold, Some(attempt_id)), hold).await?;
        if response.header::<NotificationResponseHeader>().is_ok_and(|header| header.polling_full) {
            tokio::time::sleep(POLLING_FULL_BACKOFF).await;
        }
        Ok(())
    }

    /// Renews the filter at every broker name while the application is busy and does not pop. Otherwise members with
    /// another filter would skip the messages that only this one matches.
    ///
    /// A heartbeat is unsuitable: it would add the client to the rebalance of the group's pull consumers, and carries
    /// only one filter per group and topic.
    pub(super) async fn renew_filter(self: Arc<Self>) {
        let mut request =
            self.notification(Duration::ZERO, None).with_ext("exp", &self.subscription.sub_string);
        if let Some(expression_type) = &self.subscription.expression_type {
            request.ext_fields.insert("expType", expression_type);
        }
        loop {
            tokio::time::sleep(FILTER_RENEWAL_INTERVAL).await;
            // `receive` reports a missing route, and a broker that refuses the consumer.
            let Ok(route) = self.client.routes.existing_route(&self.config.topic).await else { continue };
            let brokers = BTreeSet::from_iter(route.readable.iter().map(|queue| &queue.broker_name));
            join_all(brokers.into_iter().map(|broker| self.call(broker, request.clone(), Duration::ZERO)))
                .await;
        }
    }

    fn notification(&self, hold: Duration, attempt_id: Option<&str>) -> RemotingCommand {
        let config = &self.config;
        let header = NotificationRequestHeader {
            consumer_group: config.group.as_str().into(),
            topic: config.topic.as_str().into(),
            queue_id: ALL_QUEUES,
            poll_time: millis(hold),
            born_time: BORN_TIME_UNSET,
            order: config.is_ordered,
            attempt_id: attempt_id.filter(|_| config.is_ordered).map(Into::into),
        };
        RemotingCommand::request_with(RequestCode::Notification, &header)
    }

    async fn call(
        &self,
        broker: &str,
        request: RemotingCommand,
        hold: Duration,
    ) -> Result<RemotingCommand, ClientError> {
        let address = self.client.master_address(broker, &self.config.topic).await?;
        self.client.call(&address, request, hold + self.client.call_timeout).await
    }

    fn decode(
        self: &Arc<Self>,
        broker: &str,
        response: &RemotingCommand,
        requested_at: Instant,
    ) -> Result<PoppedMessages, ClientError> {
        let header: PopMessageResponseHeader =
            response.header().map_err(|source| ClientError::Header { peer: broker.to_owned(), source })?;
        let (mut popped, mut blocked) = (Vec::new(), BTreeSet::new());
        for view in MessageView::iter(&response.body) {
            let view = match view {
                Ok(view) if blocked.contains(&view.queue_id) => continue,
                Ok(view) => view,
                Err(error) => {
                    popped.push(Err(ClientError::from(error).into()));
                    break;
                }
            };
            match MessageExt::decode(&response.body.slice_ref(view.bytes)) {
                Ok(message) => popped.push(Ok(Received::new(self, broker, &header, requested_at, message))),
                Err(source) => {
                    if self.config.is_ordered {
                        // Later messages of its queue must not overtake it.
                        blocked.insert(view.queue_id);
                    }
                    let offset_message_id = view.offset_message_id().text();
                    popped.push(Err(Error::Undecodable {
                        topic: self.config.topic.clone(),
                        offset_message_id,
                        source,
                    }));
                }
            }
        }
        Ok(popped)
    }
}

/// Milliseconds, capped so that a broker can add them to its clock.
pub(super) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX).min(i64::MAX / 2)
}

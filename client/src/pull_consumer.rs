//! A consumer that the application polls: for its share of subscribed topics, for manually assigned queues, or for a
//! single pull at any offset.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use protocol::body::MessageQueue;
use protocol::message::MessageExt;

use crate::client::Client;
use crate::config::ConsumerConfig;
use crate::consumer::assigned_queue::AssignedQueue;
use crate::consumer::concurrent::restore_original_topics;
use crate::consumer::pull::{PullRequest, PullResult, send_pull};
use crate::consumer::{Consumer, ConsumerKind, STREAM_POLL_TIMEOUT, rebalance};
use crate::error::ClientError;
use crate::queue_offsets::{self, Which};
use crate::retry::may_be_failover;
use crate::route::MASTER_ID;
use crate::routes::REFRESH_INTERVAL_MIN;

/// A pull consumer. Dropping it without [`PullConsumer::stop`] aborts it.
///
/// Polled messages count as processed when the application polls again or commits, as with Java's `DefaultLitePullConsumer`. So
/// the last batch is redelivered after a crash, after a stop without a commit, and when its queue moves to another
/// member. Any poll counts, even another task's: finish a batch before the next poll, or turn `auto_commit` off.
///
/// ```no_run
/// # use std::time::Duration;
/// # use trireme_client::{Client, ConsumerConfig, PullConsumer};
/// # async fn example(client: Client) -> Result<(), trireme_client::ClientError> {
/// let config = ConsumerConfig { auto_commit: false, ..ConsumerConfig::new("audit").subscribe("Orders", "*") };
/// let consumer = PullConsumer::start(&client, config).await?;
/// for message in consumer.try_poll(Duration::from_secs(5)).await? {
///     println!("{}", String::from_utf8_lossy(&message.body));
/// }
/// consumer.try_commit().await?;
/// consumer.stop().await;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct PullConsumer {
    consumer: Arc<Consumer>,
    /// The queues whose polled messages the application may still be processing.
    polled: Mutex<Vec<Arc<AssignedQueue>>>,
}

impl PullConsumer {
    /// Starts a consumer. With subscriptions it shares their queues with its group; without, it has the queues that
    /// [`PullConsumer::assign`] names.
    pub async fn start(client: &Client, config: ConsumerConfig) -> Result<Self, ClientError> {
        let consumer = Consumer::start(client.inner().clone(), config, ConsumerKind::Pull, None).await?;
        Ok(Self { consumer, polled: Mutex::default() })
    }

    /// The next messages; none if none came in time. With `auto_commit`, the call first commits the messages of
    /// earlier polls. Failures are retried in the background and look like an empty topic; [`PullConsumer::try_poll`]
    /// reports them.
    pub async fn poll(&self, timeout: Duration) -> Vec<MessageExt> {
        self.mark_polled_processed();
        tokio::time::timeout(timeout, self.next_batch(self.batch_max())).await.unwrap_or_default()
    }

    /// Like [`PullConsumer::poll`], but reports failures. Cancel safe.
    ///
    /// # Errors
    ///
    /// At once, even while other queues have messages: a permanent failure, such as a missing permission or an
    /// undecodable message, at which its queue stops. After `timeout`, if no message arrived: a topic has no route, or
    /// a broker is unreachable. The consumer retries in either case, and stays usable.
    pub async fn try_poll(&self, timeout: Duration) -> Result<Vec<MessageExt>, ClientError> {
        self.try_poll_up_to(self.batch_max(), timeout).await
    }

    /// The messages one by one, interleaved with the errors of [`PullConsumer::try_poll`]. The stream ends when the client stops.
    ///
    /// Each item is a poll of one message, so polling for the next commits the previous one. Combinators that read ahead, such as
    /// `for_each_concurrent`, would commit unprocessed messages: use them on a [`PopConsumer`](crate::PopConsumer).
    ///
    /// ```no_run
    /// # use trireme_client::{PullConsumer, StreamExt};
    /// # async fn example(consumer: PullConsumer) -> Result<(), trireme_client::ClientError> {
    /// let mut messages = consumer.stream();
    /// while let Some(message) = messages.next().await {
    ///     println!("{}", String::from_utf8_lossy(&message?.body));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn stream(&self) -> impl Stream<Item = Result<MessageExt, ClientError>> + Send + Unpin {
        Box::pin(
            stream::unfold(self, |consumer| async move {
                loop {
                    match consumer
                        .try_poll_up_to(1, STREAM_POLL_TIMEOUT)
                        .await
                        .map(|mut messages| messages.pop())
                        .transpose()
                    {
                        Some(Err(error)) if error.is_stopped() => return None,
                        Some(item) => return Some((item, consumer)),
                        None => {}
                    }
                }
            })
            .fuse(),
        )
    }

    fn batch_max(&self) -> usize {
        usize::try_from(self.consumer.config.pull_batch).unwrap_or(1).max(1)
    }

    async fn try_poll_up_to(&self, count: usize, timeout: Duration) -> Result<Vec<MessageExt>, ClientError> {
        self.mark_polled_processed();
        let failures = &self.consumer.failures;
        tokio::select! {
            biased;
            error = failures.next_permanent_failure() => Err(error),
            messages = self.next_batch(count) => Ok(messages),
            () = tokio::time::sleep(timeout) => failures.first_failure().map_or(Ok(Vec::new()), Err),
        }
    }

    async fn next_batch(&self, count: usize) -> Vec<MessageExt> {
        let consumer = &self.consumer;
        while let Some(assigned) = consumer.ready_queues.next().await {
            let (messages, has_more) = {
                let mut state = assigned.state.lock();
                let messages = state.process_queue.take(count);
                // Commit the batch's first offset: RocketMQ stores none for a new group, so the batch could not be redelivered.
                self.auto_commit(&assigned, state.process_queue.commit_offset());
                (messages, state.process_queue.pending_len() > 0)
            };
            if has_more {
                consumer.ready_queues.push(&assigned, 1);
            }
            if assigned.is_dropped() || messages.is_empty() {
                continue;
            }
            consumer.consumed.fetch_add(messages.len() as u64, Ordering::Relaxed);
            self.polled.lock().push(assigned);
            return restore_original_topics(messages);
        }
        Vec::new()
    }

    /// Marks the polled messages as processed. Their offsets advance only with `auto_commit`.
    fn mark_polled_processed(&self) {
        let polled = std::mem::take(&mut *self.polled.lock());
        for assigned in polled {
            let mut state = assigned.state.lock();
            self.auto_commit(&assigned, state.process_queue.complete_all());
            drop(state);
            assigned.pull_wakeup.notify_one();
        }
    }

    /// Advances the offset if `auto_commit` is on. Hold the queue's `state` lock, or this could overwrite an offset reset.
    fn auto_commit(&self, assigned: &AssignedQueue, offset: Option<u64>) {
        // Another member may have committed a later offset for a revoked queue.
        if let Some(offset) = offset.filter(|_| self.consumer.config.auto_commit && !assigned.is_dropped()) {
            self.consumer.offsets.lock().advance(&assigned.queue, offset);
        }
    }

    /// Commits everything polled so far, and sends the offsets to the brokers. A failure is only logged;
    /// [`PullConsumer::try_commit`] reports it.
    pub async fn commit(&self) {
        self.advance_to_polled();
        self.consumer.persist(/* await_ack */ true).await;
    }

    /// Like [`PullConsumer::commit`], but succeeds only if the offsets of all assigned queues are stored. A queue that has
    /// moved to another member since the poll is not committed: that member gets its messages again.
    ///
    /// # Errors
    ///
    /// A broker refused an offset or did not respond, or a broadcasting consumer could not write its file. Other offsets
    /// may be stored. The consumer stays usable, and sends the rest again: in the background, and with the next commit.
    pub async fn try_commit(&self) -> Result<(), ClientError> {
        self.advance_to_polled();
        self.consumer.try_persist(/* await_ack */ true).await
    }

    fn advance_to_polled(&self) {
        self.mark_polled_processed();
        let assignment: Vec<_> = self.consumer.assignment.lock().values().cloned().collect();
        for assigned in assignment {
            // Commit up to the first cached message: the application has not polled it yet.
            let state = assigned.state.lock();
            if let Some(offset) = state.process_queue.commit_offset() {
                self.consumer.offsets.lock().advance(&assigned.queue, offset);
            }
        }
    }

    /// Assigns exactly these queues, each from the group's offset. Commit first, or a revoked queue's last batch is
    /// redelivered.
    pub async fn assign(&self, queues: impl IntoIterator<Item = MessageQueue>) -> Result<(), ClientError> {
        let desired: BTreeSet<_> = queues.into_iter().collect();
        let assignment: BTreeSet<_> = self.consumer.assignment.lock().keys().cloned().collect();
        for queue in assignment.difference(&desired) {
            rebalance::revoke_queue(&self.consumer, queue).await;
        }
        for queue in desired.difference(&assignment) {
            // Cache the route first: only brokers in cached routes get the heartbeat that a pull requires.
            self.consumer.client.routes.route(&queue.topic).await?;
            rebalance::assign_queue(&self.consumer, queue, None).await?;
        }
        Ok(())
    }

    /// Resumes an assigned queue at `offset`, and commits that offset. Earlier polls of the queue are discarded.
    pub fn seek(&self, queue: &MessageQueue, offset: u64) -> Result<(), ClientError> {
        if !self.consumer.assignment.lock().contains_key(queue) {
            return Err(ClientError::NotAssigned {
                topic: queue.topic.clone(),
                broker: queue.broker_name.clone(),
                queue_id: queue.queue_id,
            });
        }
        self.consumer.reset(&[(queue.clone(), offset)].into());
        Ok(())
    }

    /// The assigned queues.
    pub fn assignment(&self) -> Vec<MessageQueue> {
        self.consumer.assignment.lock().keys().cloned().collect()
    }

    /// All queues of a topic.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>, ClientError> {
        Ok(self.consumer.client.routes.route(topic).await?.readable.iter().cloned().collect())
    }

    /// Fetches the offset of a queue that `which` selects.
    pub async fn offset(&self, queue: &MessageQueue, which: Which) -> Result<u64, ClientError> {
        queue_offsets::fetch(&self.consumer.client, queue, which).await
    }

    /// The group's committed offset in a queue, if the broker has one.
    pub async fn consumed(&self, queue: &MessageQueue) -> Result<Option<u64>, ClientError> {
        queue_offsets::fetch_committed(&self.consumer.client, self.consumer.group(), queue).await
    }

    /// Sets the group's offset in a queue at the broker.
    pub async fn set_consumed(&self, queue: &MessageQueue, offset: u64) -> Result<(), ClientError> {
        queue_offsets::commit(&self.consumer.client, self.consumer.group(), queue, offset, true).await
    }

    /// Pulls once up to `count` messages from an offset. With `hold` the broker may wait this long for new ones.
    pub async fn pull(
        &self,
        queue: &MessageQueue,
        offset: u64,
        count: i32,
        hold: Option<Duration>,
    ) -> Result<PullResult, ClientError> {
        let client = &self.consumer.client;
        client.routes.route(&queue.topic).await?;
        let address = client
            .routes
            .address(&queue.broker_name, MASTER_ID)
            .ok_or_else(|| ClientError::BrokerUnknown { broker: queue.broker_name.clone() })?;
        let subscription = self.consumer.subscription(&queue.topic);
        let request = PullRequest {
            group: self.consumer.group(),
            queue,
            offset,
            count,
            commit_offset: None,
            hold_timeout: hold,
            subscription: &subscription,
            is_lite_pull: false,
        };
        let timeout = hold.unwrap_or_default() + client.call_timeout;
        match send_pull(client, &address, &request, timeout).await {
            Err(error) if may_be_failover(&error) => {
                let successor = client
                    .find_successor(&queue.broker_name, &queue.topic, &address, REFRESH_INTERVAL_MIN)
                    .await;
                send_pull(client, &successor.ok_or(error)?, &request, timeout).await
            }
            outcome => outcome,
        }
    }

    /// Persists the committed offsets and leaves the group. An application may stop in the middle of a batch, so this does not
    /// commit the last poll: call [`PullConsumer::commit`] first if its messages are processed.
    pub async fn stop(self) {
        self.consumer.stop().await;
    }
}

impl Drop for PullConsumer {
    fn drop(&mut self) {
        if !self.consumer.is_stopping() {
            self.consumer.abort();
        }
    }
}

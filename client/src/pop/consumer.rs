//! A consumer that pops from all broker names of its topic.
//!
//! Invariants:
//! - At most one pop is in flight, and it does not long-poll, so no message becomes invisible unless the application
//!   asked for it. Instead the consumer *watches* all broker names: it long-polls with NOTIFICATION, which pops nothing.
//! - Each broker name is either due for a pop, or has one task that pops or watches. Tasks outlive a cancelled `receive`, and
//!   the next call gets their messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use protocol::topic;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::buffer::PopBuffer;
use super::config::PopConfig;
use super::received::Received;
use super::source::{POP_BATCH_MAX, PopSource, PoppedMessages};
use crate::client::Client;
use crate::consumer::STREAM_POLL_TIMEOUT;
use crate::error::{ClientError, Error};
use crate::retry::may_be_failover;
use crate::subscription;
use crate::unique_key::UniqueKeyGenerator;

/// How long a broker holds a NOTIFICATION. A pop follows in any case, for messages that the broker does not announce.
const NOTIFICATION_HOLD_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff per consecutive empty pop, and its limit: other consumers may take the announced messages.
const EMPTY_POP_BACKOFF: Duration = Duration::from_millis(10);
const EMPTY_POP_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The backoff per consecutive failure, and its limit.
const FAILURE_BACKOFF: Duration = Duration::from_millis(100);
const FAILURE_BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often a waiting `receive` looks for new broker names in the cached route.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A consumer that receives messages and acknowledges each of them: the `SimpleConsumer` of RocketMQ's 5.x clients.
///
/// Any number of them share the queues of a topic, without a rebalance. To stop one, drop it. Its unacknowledged messages
/// are redelivered after the invisible time. For another minute, members with a different filter do not skip the messages
/// that its filter matches.
///
/// ```no_run
/// # use std::time::Duration;
/// # use trireme_client::{Client, PopConfig, PopConsumer};
/// # async fn example(client: Client) -> Result<(), trireme_client::Error> {
/// let mut consumer = PopConsumer::start(&client, PopConfig::new("billing", "Orders")).await?;
/// for message in consumer.receive(16, Duration::from_secs(20)).await? {
///     println!("{}", String::from_utf8_lossy(&message.body));
///     message.ack().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct PopConsumer {
    source: Arc<PopSource>,
    attempt_ids: UniqueKeyGenerator,
    brokers: BTreeMap<String, BrokerPopState>,
    /// Broker names that may have messages, in round-robin order.
    due: VecDeque<String>,
    tasks: JoinSet<(String, PopTaskResult)>,
    is_popping: bool,
    /// Popped messages and errors that the application has yet to receive.
    popped_buffer: PopBuffer,
    /// Keeps the brokers from forgetting this consumer's filter while it does not pop.
    _filter_renewal: JoinSet<()>,
}

#[derive(Debug, Default)]
struct BrokerPopState {
    /// The id by which the broker recognizes a retry of an ordered pop. Reused until a pop gets a response.
    attempt_id: String,
    /// Consecutive empty pops, and consecutive failed requests.
    empty_pops: u32,
    failures: u32,
    failure: Option<ClientError>,
    /// The broker name has left the route, and is removed when its task ends.
    has_left: bool,
}

#[derive(Debug)]
enum PopTaskResult {
    Popped(Result<PoppedMessages, ClientError>),
    Watched(Result<(), ClientError>),
}

impl PopConsumer {
    /// Starts a consumer on `client`.
    ///
    /// # Errors
    ///
    /// A name or the tag expression is invalid, or a broker refuses the SQL92 condition.
    pub async fn start(client: &Client, config: PopConfig) -> Result<Self, Error> {
        let client = client.inner().clone();
        topic::validate_group(&config.group).map_err(ClientError::from)?;
        let subscription = subscription::parse(&config.topic, &config.expression, client.runtime.unix_ms())?;
        subscription::check(&client, &config.group, &subscription).await?;
        let attempt_ids = UniqueKeyGenerator::new(client.ip, &client.runtime);
        let source = Arc::new(PopSource { client, config, subscription, acknowledged: Notify::new() });
        let mut filter_renewal = JoinSet::new();
        filter_renewal.spawn(Arc::clone(&source).renew_filter());
        Ok(Self {
            attempt_ids,
            source,
            brokers: BTreeMap::new(),
            due: VecDeque::new(),
            tasks: JoinSet::new(),
            is_popping: false,
            popped_buffer: PopBuffer::default(),
            _filter_renewal: filter_renewal,
        })
    }

    /// Returns up to `count` messages (1 to 32) as soon as there are any; none if none arrive within `wait`. An
    /// unresponsive broker may prolong the call by the client's `call_timeout`.
    ///
    /// Cancel safe: the next call returns the messages that were in flight, unless their invisible time has expired. If
    /// it takes only some messages of an ordered queue, the others follow once those are acknowledged.
    ///
    /// # Errors
    ///
    /// At once: a broker refuses the consumer, or a message is [`Error::Undecodable`]. After `wait`, if no message
    /// arrived: the topic has no route, or a broker is unreachable. The consumer stays usable after every error.
    pub async fn receive(&mut self, count: usize, wait: Duration) -> Result<Vec<Received>, Error> {
        let (count, started) = (count.clamp(1, POP_BATCH_MAX), Instant::now());
        if wait.is_zero() {
            // A loop of zero-wait calls might never yield, and starve the tasks.
            tokio::task::yield_now().await;
        }
        while let Some(joined) = self.tasks.try_join_next() {
            self.handle_task_result(joined);
        }
        self.popped_buffer.drop_expired();
        self.popped_buffer.release_unblocked();
        let mut late_pops = 0;
        while self.popped_buffer.is_empty() {
            let routed = self.sync_with_route().await;
            let remaining = wait.saturating_sub(started.elapsed());
            match routed {
                Ok(()) => {}
                // The topic may be created meanwhile.
                Err(error) if may_be_failover(&error) && !remaining.is_zero() => {
                    tokio::time::sleep(remaining.min(ROUTE_CHECK_INTERVAL)).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            // Even after `wait` has elapsed, pop once from every broker name.
            if !self.is_popping && late_pops < self.brokers.len() && self.pop_next(count) {
                late_pops += usize::from(remaining.is_zero());
            }
            if remaining.is_zero() && !self.is_popping {
                let failure = self.brokers.values().find_map(|state| state.failure.clone());
                return failure.map_or(Ok(Vec::new()), |error| Err(error.into()));
            }
            let timeout =
                if self.is_popping { ROUTE_CHECK_INTERVAL } else { remaining.min(ROUTE_CHECK_INTERVAL) };
            tokio::select! {
                biased;
                Some(joined) = self.tasks.join_next() => self.handle_task_result(joined),
                () = self.source.acknowledged.notified() => self.popped_buffer.release_unblocked(),
                () = tokio::time::sleep(timeout) => {}
            }
        }
        self.popped_buffer.take(count, self.source.config.is_ordered)
    }

    /// The messages one by one, interleaved with the errors of [`PopConsumer::receive`]. The stream ends when the client stops.
    ///
    /// The stream pops a message only when it is polled, so that no invisible time expires in a buffer. That costs one request
    /// per message, whereas `receive` gets up to 32 with one request.
    ///
    /// ```no_run
    /// # use trireme_client::{PopConsumer, StreamExt};
    /// # async fn example(mut consumer: PopConsumer) -> Result<(), trireme_client::Error> {
    /// let mut messages = consumer.stream();
    /// while let Some(message) = messages.next().await {
    ///     let message = message?;
    ///     println!("{}", String::from_utf8_lossy(&message.body));
    ///     message.ack().await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn stream(&mut self) -> impl Stream<Item = Result<Received, Error>> + Send + Unpin {
        Box::pin(
            stream::unfold(self, |consumer| async move {
                loop {
                    match consumer
                        .receive(1, STREAM_POLL_TIMEOUT)
                        .await
                        .map(|mut messages| messages.pop())
                        .transpose()
                    {
                        Some(Err(Error::Client(error))) if error.is_stopped() => return None,
                        Some(item) => return Some((item, consumer)),
                        None => {}
                    }
                }
            })
            .fuse(),
        )
    }

    /// Adds the broker names that are new in the route, and removes departed ones that have no task.
    async fn sync_with_route(&mut self) -> Result<(), ClientError> {
        let (routes, topic) = (&self.source.client.routes, &self.source.config.topic);
        let route = routes.existing_route(topic).await?;
        let names: BTreeSet<&String> = route.readable.iter().map(|queue| &queue.broker_name).collect();
        if names.is_empty() {
            return Err(ClientError::NoQueue { topic: topic.clone(), what: "readable" });
        }
        for (name, state) in &mut self.brokers {
            state.has_left = !names.contains(name);
        }
        self.due.retain(|name| names.contains(name) || self.brokers.remove(name).is_none());
        for name in names {
            if !self.brokers.contains_key(name) {
                self.brokers.insert(
                    name.clone(),
                    BrokerPopState { attempt_id: self.attempt_ids.generate(), ..BrokerPopState::default() },
                );
                self.due.push_back(name.clone());
            }
        }
        Ok(())
    }

    /// Starts a pop at the broker name whose turn it is; `false` if none is due.
    fn pop_next(&mut self, count: usize) -> bool {
        let Some(name) = self.due.pop_front() else { return false };
        let (source, attempt_id) = (self.source.clone(), self.brokers[&name].attempt_id.clone());
        self.tasks.spawn(async move {
            let popped = source.pop(&name, count, &attempt_id).await;
            (name, PopTaskResult::Popped(popped))
        });
        self.is_popping = true;
        true
    }

    /// Handles the result of a broker name's task, and makes the name due or starts its next task.
    fn handle_task_result(&mut self, joined: Result<(String, PopTaskResult), JoinError>) {
        let (name, event) = match joined.map_err(JoinError::try_into_panic) {
            Ok(joined) => joined,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => return self.handle_shutdown(),
        };
        self.is_popping &= !matches!(event, PopTaskResult::Popped(_));
        let state = self.brokers.get_mut(&name).expect("a broker name with a task is never removed");
        match event {
            PopTaskResult::Popped(Ok(popped)) => {
                let empty_pops = if popped.is_empty() { state.empty_pops.saturating_add(1) } else { 0 };
                *state = BrokerPopState {
                    attempt_id: self.attempt_ids.generate(),
                    empty_pops,
                    ..BrokerPopState::default()
                };
                popped.into_iter().for_each(|item| self.popped_buffer.push(item));
                if empty_pops == 0 { self.due.push_back(name) } else { self.spawn_watch(name) }
            }
            PopTaskResult::Watched(Ok(())) => {
                state.failure = None;
                self.due.push_back(name);
            }
            PopTaskResult::Popped(Err(_)) | PopTaskResult::Watched(Err(_)) if state.has_left => {
                drop(self.brokers.remove(&name))
            }
            PopTaskResult::Popped(Err(error)) | PopTaskResult::Watched(Err(error)) => {
                if !may_be_failover(&error) {
                    self.popped_buffer.push(Err(error.clone().into()));
                }
                state.failures = state.failures.saturating_add(1);
                state.failure = Some(error);
                self.spawn_watch(name);
            }
        }
    }

    /// Clears all tasks and broker names, because the tasks' tokio runtime has shut down.
    fn handle_shutdown(&mut self) {
        (self.tasks, self.is_popping) = (JoinSet::new(), false);
        self.brokers.clear();
        self.due.clear();
        self.popped_buffer.push(Err(ClientError::Stopped.into()));
    }

    /// Long-polls a broker name with NOTIFICATION. After a failure, only checks that it responds: a hanging pop would block the
    /// pops at all other broker names.
    fn spawn_watch(&mut self, name: String) {
        let (source, state) = (self.source.clone(), &self.brokers[&name]);
        let (attempt_id, has_failed) = (state.attempt_id.clone(), state.failure.is_some());
        let leader = source.client.routes.master(&name).unwrap_or_default();
        let empty_pop_backoff =
            EMPTY_POP_BACKOFF.saturating_mul(state.empty_pops.saturating_sub(1)).min(EMPTY_POP_BACKOFF_MAX);
        let failure_backoff = FAILURE_BACKOFF.saturating_mul(state.failures).min(FAILURE_BACKOFF_MAX);
        self.tasks.spawn(async move {
            let hold = if has_failed {
                source.client.wait_for_successor(&name, &source.config.topic, &leader, failure_backoff).await;
                Duration::ZERO
            } else {
                tokio::time::sleep(empty_pop_backoff).await;
                NOTIFICATION_HOLD_TIMEOUT
            };
            let watched = source.wait_for_notification(&name, hold, &attempt_id).await;
            (name, PopTaskResult::Watched(watched))
        });
    }
}

//! A consumer that pops from all broker names of its topic.
//!
//! Always true:
//! - At most one pop is in flight, and it does not wait. So no message is hidden that the application has not asked for. The
//!   consumer waits with NOTIFICATION, which takes nothing, at all broker names at once.
//! - Each broker name is either due for a pop or has one task. Tasks outlive a cancelled `receive`, and the next one gets their
//!   messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use protocol::topic;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::config::PopConfig;
use super::ready::Ready;
use super::received::Received;
use super::source::{COUNT_MAX, Popped, Source};
use crate::client::Client;
use crate::consumer::STREAM_WAIT;
use crate::error::{ClientError, Error};
use crate::retry::may_be_failover;
use crate::subscription;
use crate::unique_key::UniqueKeys;

/// How long a broker holds a notification. A pop follows in any case, for messages that the broker does not announce.
const HOLD: Duration = Duration::from_secs(5);
/// The pause after each further pop that found nothing, and its limit: a broker may announce messages that others take.
const MISS_PAUSE: Duration = Duration::from_millis(10);
const MISS_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The same after failures.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often a waiting `receive` looks for new broker names in the cached route.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// A consumer that receives messages and acknowledges each of them: the `SimpleConsumer` of RocketMQ's 5.x clients.
///
/// Any number of them share the queues of a topic, without a rebalance. There is nothing to stop: drop it, and what it has not
/// acknowledged is delivered again after the invisible time. Until a minute after it is dropped, members with another filter do not
/// skip the messages that it wants.
///
/// ```no_run
/// # use std::time::Duration;
/// # use client::{Client, PopConfig, PopConsumer};
/// # async fn example(client: Client) -> Result<(), client::Error> {
/// let mut consumer = PopConsumer::start(&client, PopConfig::new("billing", "Orders")).await?;
/// for message in consumer.receive(16, Duration::from_secs(20)).await? {
///     println!("{}", String::from_utf8_lossy(&message.body));
///     message.ack().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct PopConsumer {
    source: Arc<Source>,
    attempts: UniqueKeys,
    brokers: BTreeMap<String, BrokerState>,
    /// Broker names that may have messages, in the order of their turns.
    due: VecDeque<String>,
    tasks: JoinSet<(String, Event)>,
    is_popping: bool,
    ready: Ready,
    /// Runs [`Source::renew_filter`] until the consumer is dropped.
    _filter_renewal: JoinSet<()>,
}

#[derive(Debug, Default)]
struct BrokerState {
    /// The id of the next pop. It stays until a pop is answered.
    attempt: String,
    /// Pops in a row that found nothing, and requests in a row that failed.
    misses: u32,
    failures: u32,
    failure: Option<ClientError>,
    /// It is not in the route any more, and is forgotten when its task ends.
    has_left: bool,
}

#[derive(Debug)]
enum Event {
    Popped(Result<Popped, ClientError>),
    Watched(Result<(), ClientError>),
}

impl PopConsumer {
    /// Starts a consumer of the client.
    ///
    /// # Errors
    ///
    /// A name or the tag expression is invalid, or a broker refuses the SQL92 condition.
    pub async fn start(client: &Client, config: PopConfig) -> Result<Self, Error> {
        let core = client.core().clone();
        topic::validate_group(&config.group).map_err(ClientError::from)?;
        let subscription = subscription::parse(&config.topic, &config.expression, core.runtime.unix_ms())?;
        subscription::check(&core, &config.group, &subscription).await?;
        let attempts = UniqueKeys::new(core.ip, &core.runtime);
        let source = Arc::new(Source { core, config, subscription, acknowledged: Notify::new() });
        let mut filter_renewal = JoinSet::new();
        filter_renewal.spawn(Arc::clone(&source).renew_filter());
        Ok(Self {
            attempts,
            source,
            brokers: BTreeMap::new(),
            due: VecDeque::new(),
            tasks: JoinSet::new(),
            is_popping: false,
            ready: Ready::default(),
            _filter_renewal: filter_renewal,
        })
    }

    /// Up to `count` messages (1 to 32) as soon as there are any; none if none came within `wait`. A broker name that does not respond
    /// may prolong the call by the client's `call_timeout`.
    ///
    /// Cancel safe: messages that were on their way are returned by the next call, if their invisible time is not over. If that
    /// call takes only some messages of an ordered queue, the others follow when those are acknowledged.
    ///
    /// # Errors
    ///
    /// At once: a broker refuses the consumer, or a message is [`Error::Undecodable`]. After `wait`, if no message came: the topic
    /// has no route, or a broker name cannot be reached. The consumer stays usable after every error.
    pub async fn receive(&mut self, count: usize, wait: Duration) -> Result<Vec<Received>, Error> {
        let (count, started) = (count.clamp(1, COUNT_MAX), Instant::now());
        if wait.is_zero() {
            // A loop of such calls might never wait, and starve the tasks.
            tokio::task::yield_now().await;
        }
        while let Some(ended) = self.tasks.try_join_next() {
            self.note(ended);
        }
        self.ready.drop_expired();
        self.ready.release();
        let mut late_pops = 0;
        while self.ready.is_empty() {
            let routed = self.follow_route().await;
            let left = wait.saturating_sub(started.elapsed());
            match routed {
                Ok(()) => {}
                // The topic may be created meanwhile.
                Err(error) if may_be_failover(&error) && !left.is_zero() => {
                    tokio::time::sleep(left.min(LOOK_AGAIN)).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            // Even without time to wait, every broker name gets its turn.
            if !self.is_popping && late_pops < self.brokers.len() && self.pop_next(count) {
                late_pops += usize::from(left.is_zero());
            }
            if left.is_zero() && !self.is_popping {
                let failure = self.brokers.values().find_map(|state| state.failure.clone());
                return failure.map_or(Ok(Vec::new()), |error| Err(error.into()));
            }
            let patience = if self.is_popping { LOOK_AGAIN } else { left.min(LOOK_AGAIN) };
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => self.note(ended),
                () = self.source.acknowledged.notified() => self.ready.release(),
                () = tokio::time::sleep(patience) => {}
            }
        }
        self.ready.take(count, self.source.config.is_ordered)
    }

    /// The messages one by one, with the errors of [`PopConsumer::receive`] between them. It ends when the client stops.
    ///
    /// It pops a message only when the application asks for it, so that no invisible time runs out in a buffer. That costs a
    /// request for each message; `receive` takes up to 32 with one.
    ///
    /// ```no_run
    /// # use client::{PopConsumer, StreamExt};
    /// # async fn example(mut consumer: PopConsumer) -> Result<(), client::Error> {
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
                    match consumer.receive(1, STREAM_WAIT).await.map(|mut one| one.pop()).transpose() {
                        Some(Err(Error::Client(error))) if error.is_stopped() => return None,
                        Some(item) => return Some((item, consumer)),
                        None => {}
                    }
                }
            })
            .fuse(),
        )
    }

    /// Adds the broker names that are new in the route, and forgets those that have left it when they are due.
    async fn follow_route(&mut self) -> Result<(), ClientError> {
        let (routes, topic) = (&self.source.core.routes, &self.source.config.topic);
        let route = routes.existing(topic).await?;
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
                    BrokerState { attempt: self.attempts.make(), ..BrokerState::default() },
                );
                self.due.push_back(name.clone());
            }
        }
        Ok(())
    }

    /// Starts a pop at the broker name whose turn it is; `false` if none is due.
    fn pop_next(&mut self, count: usize) -> bool {
        let Some(name) = self.due.pop_front() else { return false };
        let (source, attempt) = (self.source.clone(), self.brokers[&name].attempt.clone());
        self.tasks.spawn(async move {
            let popped = source.pop(&name, count, &attempt).await;
            (name, Event::Popped(popped))
        });
        self.is_popping = true;
        true
    }

    /// Takes the result of a broker name's task, and makes the name due or starts its next task.
    fn note(&mut self, ended: Result<(String, Event), JoinError>) {
        let (name, event) = match ended.map_err(JoinError::try_into_panic) {
            Ok(ended) => ended,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_cancelled)) => return self.note_shutdown(),
        };
        self.is_popping &= !matches!(event, Event::Popped(_));
        let state = self.brokers.get_mut(&name).expect("a broker name stays while it has a task");
        match event {
            Event::Popped(Ok(popped)) => {
                let misses = if popped.is_empty() { state.misses.saturating_add(1) } else { 0 };
                *state = BrokerState { attempt: self.attempts.make(), misses, ..BrokerState::default() };
                popped.into_iter().for_each(|item| self.ready.push(item));
                if misses == 0 { self.due.push_back(name) } else { self.watch(name) }
            }
            Event::Watched(Ok(())) => {
                state.failure = None;
                self.due.push_back(name);
            }
            Event::Popped(Err(_)) | Event::Watched(Err(_)) if state.has_left => {
                drop(self.brokers.remove(&name))
            }
            Event::Popped(Err(error)) | Event::Watched(Err(error)) => {
                if !may_be_failover(&error) {
                    self.ready.push(Err(error.clone().into()));
                }
                state.failures = state.failures.saturating_add(1);
                state.failure = Some(error);
                self.watch(name);
            }
        }
    }

    /// Forgets all tasks and broker names, because the runtime of the tasks has shut down.
    fn note_shutdown(&mut self) {
        (self.tasks, self.is_popping) = (JoinSet::new(), false);
        self.brokers.clear();
        self.due.clear();
        self.ready.push(Err(ClientError::Stopped.into()));
    }

    /// Waits for messages at a broker name. After a failure it waits for any response: a pop would hold up the other names.
    fn watch(&mut self, name: String) {
        let (source, state) = (self.source.clone(), &self.brokers[&name]);
        let (attempt, has_failed) = (state.attempt.clone(), state.failure.is_some());
        let leader = source.core.routes.master(&name).unwrap_or_default();
        let miss_pause = MISS_PAUSE.saturating_mul(state.misses.saturating_sub(1)).min(MISS_PAUSE_MAX);
        let failure_pause = FAILURE_PAUSE.saturating_mul(state.failures).min(FAILURE_PAUSE_MAX);
        self.tasks.spawn(async move {
            let hold = if has_failed {
                source
                    .core
                    .pause_until_successor((&name, &source.config.topic), &leader, failure_pause)
                    .await;
                Duration::ZERO
            } else {
                tokio::time::sleep(miss_pause).await;
                HOLD
            };
            let watched = source.watch(&name, hold, &attempt).await;
            (name, Event::Watched(watched))
        });
    }
}

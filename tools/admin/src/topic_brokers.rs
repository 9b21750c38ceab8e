//! The brokers of one topic, for commands that run long enough to see a leader change.
//!
//! Invariant: a transient failure is retried at the broker's current address until the timeout.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use protocol::body::TopicRouteData;
use protocol::{ResponseCode, topic};
use tokio::time::{Instant, sleep};

use crate::error::AdminError;
use crate::options::{Opt, ParsedArgs};
use crate::session::{Session, preferred_address};
use crate::{topics, warn};

pub(crate) const TIMEOUT: Opt =
    Opt::value("", "timeout", "seconds for which an unavailable broker is retried [default: 60]");

/// The number of queues of an auto-created topic. Source: RocketMQ 5.3.3 `DefaultMQProducer.defaultTopicQueueNums`.
pub(crate) const NEW_TOPIC_QUEUES: i32 = 4;
/// The delay between attempts, and the minimum between route refreshes.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than a failover, so that only real outages are reported.
const OUTAGE_WARNING_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct TopicBrokers<'a> {
    pub session: &'a Session,
    pub topic: &'a str,
    timeout: Duration,
    /// Whether the topic is being auto-created. Its own route omits the brokers that have no message yet, so the route of
    /// the auto-create topic is used instead.
    is_new: bool,
    route: RefCell<TopicRouteData>,
    refreshed_at: Cell<Instant>,
    /// The broker names whose outage has been reported.
    unavailable: RefCell<BTreeSet<String>>,
}

/// When a request was first attempted.
pub(crate) struct RetryTimer(Instant);

impl<'a> TopicBrokers<'a> {
    pub async fn for_existing_topic(
        session: &'a Session,
        topic: &'a str,
        args: &ParsedArgs,
    ) -> anyhow::Result<Self> {
        match route(session, topic).await? {
            Some(route) => Self::new(session, topic, args, route),
            None => bail!("topic {topic} does not exist{}", topics::hint(session, topic).await),
        }
    }

    /// The brokers of a topic. If it does not exist, the brokers that auto-create it on the first send.
    pub async fn for_sending(
        session: &'a Session,
        topic: &'a str,
        args: &ParsedArgs,
    ) -> anyhow::Result<Self> {
        if let Some(route) = route(session, topic).await? {
            return Self::new(session, topic, args, route);
        }
        let hint = topics::hint(session, topic).await;
        let Some(mut route) = route(session, topic::AUTO_CREATE_TEMPLATE).await? else {
            bail!("topic {topic} does not exist (mqadmin updateTopic creates it){hint}");
        };
        warn(&format!("topic {topic} does not exist, and the first message creates it{hint}"));
        for queues in &mut route.queue_datas {
            queues.write_queue_nums = queues.write_queue_nums.min(NEW_TOPIC_QUEUES);
        }
        Ok(Self { is_new: true, ..Self::new(session, topic, args, route)? })
    }

    fn new(
        session: &'a Session,
        topic: &'a str,
        args: &ParsedArgs,
        route: TopicRouteData,
    ) -> anyhow::Result<Self> {
        let timeout = Duration::from_secs(args.number::<u32>(TIMEOUT.key())?.unwrap_or(60).into());
        let (route, refreshed_at) = (route.into(), Instant::now().into());
        Ok(Self {
            session,
            topic,
            timeout,
            is_new: false,
            route,
            refreshed_at,
            unavailable: RefCell::default(),
        })
    }

    /// The route as it was last read. It must not be held across an `await`.
    pub fn route(&self) -> Ref<'_, TopicRouteData> {
        self.route.borrow()
    }

    /// Refreshes the route, keeping the old one on failure.
    pub async fn refresh(&self) {
        if self.refreshed_at.get().elapsed() < RETRY_INTERVAL {
            return;
        }
        self.refreshed_at.set(Instant::now());
        if let Ok(route) = self
            .session
            .route_ignoring_absent(if self.is_new { topic::AUTO_CREATE_TEMPLATE } else { self.topic })
            .await
        {
            self.route.replace(route);
        }
    }

    /// The address of a broker name: the master's, or a slave's if it has no master.
    pub fn address(&self, broker: &str) -> Result<String, AdminError> {
        let route = self.route();
        let found =
            route.broker_datas.iter().find(|data| data.broker_name == broker).and_then(preferred_address);
        found.ok_or_else(|| AdminError::BrokerUnknown { broker: broker.to_owned() })
    }

    /// Makes an idempotent request, retrying transient errors.
    pub async fn call_with_retries<T>(
        &self,
        broker: &str,
        request: impl AsyncFn(&str) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        let timer = RetryTimer::start();
        loop {
            let attempt = async { request(&self.address(broker)?).await };
            match attempt.await {
                Ok(response) => {
                    self.unavailable.borrow_mut().remove(broker);
                    return Ok(response);
                }
                Err(error) => self.prepare_retry(&timer, broker, error).await?,
            }
        }
    }

    /// Waits and refreshes the route; returns the error if it is final, or if the time is up.
    pub async fn prepare_retry(
        &self,
        timer: &RetryTimer,
        broker: &str,
        error: AdminError,
    ) -> Result<(), AdminError> {
        let elapsed = timer.0.elapsed();
        if !is_transient(&error) || elapsed >= self.timeout {
            return Err(error);
        }
        if elapsed >= OUTAGE_WARNING_DELAY && self.unavailable.borrow_mut().insert(broker.to_owned()) {
            warn(&format!("{broker} is unavailable, retrying: {error}"));
        }
        sleep(RETRY_INTERVAL).await;
        self.refresh().await;
        Ok(())
    }
}

impl RetryTimer {
    /// Must be called before the first attempt.
    pub fn start() -> Self {
        Self(Instant::now())
    }
}

async fn route(session: &Session, topic: &str) -> Result<Option<TopicRouteData>, AdminError> {
    match session.route(topic).await {
        Err(error) if error.has_code(ResponseCode::TopicNotExist) => Ok(None),
        route => route.map(Some),
    }
}

/// Whether a failover, a restart or less load can end this error.
pub(crate) fn is_transient(error: &AdminError) -> bool {
    use ResponseCode::{
        FlowControl, GoAway, NotLeaderForQueue, ServiceNotAvailable, SystemBusy, SystemError,
    };
    let codes = [SystemError, SystemBusy, ServiceNotAvailable, NotLeaderForQueue, FlowControl, GoAway];
    matches!(error, AdminError::Remoting(_) | AdminError::BrokerUnknown { .. })
        || (codes.into_iter().any(|code| error.has_code(code)) && !error.is_denial())
}

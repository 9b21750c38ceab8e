//! A client that requires service while faults last (docs/adr/0078). It sends, pops and acknowledges, and writes enough
//! to keep retention busy. It connects to brokers directly, and tries the next one after a failure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::broker_client::{BrokerClient, MessageDelay, PoppedMessage};
use crate::history::{Completion, Response};
use crate::view::{ClusterView, Member};

/// The longest allowed time without a successful round. It covers an election, the retention checks that free space on
/// a full follower, and this client's timeouts.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// How late a delivery may be: the response to a pop may be lost before a pause.
const LATENESS_MAX: Duration = Duration::from_secs(30);
const INVISIBLE_TIME: Duration = Duration::from_secs(3);
/// The pause after a successful round.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const FAILOVER_DELAY: Duration = Duration::from_millis(200);
/// The invisible time of the POP retry that stays pending, for retention to move.
const POP_RETRY_DELAY: Duration = Duration::from_secs(600);
const TIMER_DELAY: Duration = Duration::from_secs(75);

const TOPIC: &str = "Canary";
/// The topic of the messages that only fill the log.
const BULK_TOPIC: &str = "CanaryBulk";
const GROUP: &str = "Canaries";
const BODY_BYTES: usize = 64;

/// The canary client. Every error that its methods return is a test failure.
#[derive(Debug)]
pub struct Canary {
    /// The bytes that each round adds to the log. A round takes a second.
    pub bulk_bytes: usize,
    client: BrokerClient,
    broker_count: Member,
    current_broker: Member,
    last_value: u64,
    deadlines: Deadlines,
    retry: PopRetry,
}

/// The state of the one message that is left pending as a POP retry.
#[derive(Debug)]
enum PopRetry {
    None,
    /// The next popped message is to be left pending.
    Requested,
    Pending(PoppedMessage),
    /// It is about to be made visible.
    Due(PoppedMessage),
}

/// The deadlines that the cluster must meet.
#[derive(Debug)]
struct Deadlines {
    /// When the last round succeeded.
    last_success: Instant,
    /// The due time of each acknowledged value that has not arrived.
    due: BTreeMap<u64, Instant>,
    /// The latest failure at each broker since `last_success`.
    failures: BTreeMap<Member, String>,
    longest_pause: Duration,
}

impl Canary {
    /// Creates the canary's topics and consumer group.
    pub async fn new(view: &ClusterView, bulk_bytes: usize) -> Result<Self, String> {
        let mut canary = Self {
            bulk_bytes,
            client: BrokerClient::new(Arc::new(ClusterView { topic: TOPIC.to_owned(), ..view.clone() })),
            broker_count: view.members().count() as Member,
            current_broker: 0,
            // An earlier canary may have left messages.
            last_value: view.runtime.unix_ms().unsigned_abs(),
            deadlines: Deadlines::from(Instant::now()),
            retry: PopRetry::None,
        };
        while let Err(reason) = canary.prepare().await {
            canary.fail_over(reason).await;
            canary.deadlines.check(Instant::now())?;
        }
        Ok(canary)
    }

    /// Requires service until `is_done`, which must hold within `timeout`. `description` names that condition in
    /// errors, as in "retention deletes a segment".
    pub async fn require_service_until(
        &mut self,
        description: &str,
        timeout: Duration,
        mut is_done: impl FnMut(&Self) -> bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + timeout;
        loop {
            let is_served = self.round().await;
            self.deadlines
                .check(Instant::now())
                .map_err(|reason| format!("before {description}: {reason}"))?;
            if is_served && is_done(self) {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("it takes over {timeout:?} until {description}"));
            }
        }
    }

    /// Continues for `time` without requiring service.
    pub async fn run_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.round().await;
        }
    }

    /// Restarts all deadlines, because the quorum is back.
    pub fn on_majority_restored(&mut self) {
        self.deadlines.postpone_to(Instant::now());
    }

    /// Leaves a timer message and a POP retry pending, so that retention must move them. Returns a log position after
    /// both.
    pub async fn leave_pending_messages(&mut self) -> Result<u64, String> {
        self.retry = PopRetry::Requested;
        self.require_service_until("a message fails", LATENESS_MAX, |canary| {
            matches!(canary.retry, PopRetry::Pending(_))
        })
        .await?;
        loop {
            match self.send(MessageDelay { delay_level: 0, delay_ms: TIMER_DELAY.as_millis() as u64 }).await {
                Ok(position) => return Ok(position + 1),
                Err(reason) => self.fail_over(reason).await,
            }
            self.deadlines.check(Instant::now())?;
        }
    }

    /// Requires delivery of every message acknowledged so far, including the pending ones.
    pub async fn drain(&mut self) -> Result<(), String> {
        if let PopRetry::Pending(message) = &self.retry {
            self.deadlines.due.insert(message.value, Instant::now());
            self.retry = PopRetry::Due(message.clone());
        }
        let last = self.last_value;
        let has_all = |canary: &Self| canary.deadlines.due.range(..=last).next().is_none();
        self.require_service_until("all messages are delivered", TIMER_DELAY + 2 * LATENESS_MAX, has_all)
            .await
    }

    /// The longest time without service while it was required.
    pub fn longest_pause(&self) -> Duration {
        self.deadlines.longest_pause
    }

    async fn prepare(&self) -> Result<(), String> {
        for topic in [TOPIC, BULK_TOPIC] {
            into_result(self.client.set_topic(self.current_broker, topic, 1).await)?;
        }
        into_result(self.client.create_group(self.current_broker, GROUP).await).map(drop)
    }

    /// Runs one round, and returns whether all its requests succeeded.
    async fn round(&mut self) -> bool {
        if let Err(reason) = self.send_and_consume().await {
            self.fail_over(reason).await;
            return false;
        }
        sleep(ROUND_INTERVAL).await;
        self.deadlines.last_success = Instant::now();
        self.deadlines.failures.clear();
        true
    }

    async fn send_and_consume(&mut self) -> Result<(), String> {
        let (delay_level, delay_ms) = [(0, 0), (1, 0), (0, 0), (0, 2_000)][(self.last_value % 4) as usize];
        self.send(MessageDelay { delay_level, delay_ms }).await?;
        for message in
            self.client.pop(self.current_broker, TOPIC, GROUP, INVISIBLE_TIME).await.ok_or("a pop fails")?
        {
            self.consume(message).await?;
        }
        if let PopRetry::Due(message) = &self.retry {
            self.hide(message, ROUND_INTERVAL).await?;
            self.retry = PopRetry::None;
        }
        into_result(
            self.client
                .send_to(self.current_broker, BULK_TOPIC, 0, self.last_value, self.bulk_bytes, "")
                .await,
        )
        .map(drop)
    }

    async fn consume(&mut self, message: PoppedMessage) -> Result<(), String> {
        self.deadlines.due.remove(&message.value);
        let should_fail = match &self.retry {
            PopRetry::None => false,
            PopRetry::Requested => true,
            // A failing leader may lose the latest invisible times.
            PopRetry::Pending(pending) => pending.value == message.value,
            PopRetry::Due(due) => {
                if due.value == message.value {
                    self.retry = PopRetry::None;
                }
                false
            }
        };
        if should_fail {
            // If the request fails, no receipt of this message is known to be valid.
            self.retry = PopRetry::Requested;
            self.retry = PopRetry::Pending(self.hide(&message, POP_RETRY_DELAY).await?);
            return Ok(());
        }
        into_result(self.client.acknowledge(self.current_broker, TOPIC, GROUP, &message).await).map(drop)
    }

    async fn hide(&self, message: &PoppedMessage, time: Duration) -> Result<PoppedMessage, &'static str> {
        self.client
            .hide(self.current_broker, GROUP, message, time)
            .await
            .ok_or("a change of the invisible time fails")
    }

    /// Returns the message's position in the log.
    async fn send(&mut self, delay: MessageDelay) -> Result<u64, String> {
        self.last_value += 1;
        match into_result(self.client.send(self.current_broker, 0, self.last_value, BODY_BYTES, delay).await)?
        {
            Response::Placed(placement) => {
                self.deadlines
                    .due
                    .insert(self.last_value, Instant::now() + Duration::from_millis(delay.delay_ms));
                Ok(placement.physical)
            }
            other => unreachable!("a send is acknowledged with {other:?}"),
        }
    }

    async fn fail_over(&mut self, reason: String) {
        self.deadlines.failures.insert(self.current_broker, reason);
        self.current_broker = (self.current_broker + 1) % self.broker_count;
        sleep(FAILOVER_DELAY).await;
    }
}

impl From<Instant> for Deadlines {
    fn from(last_success: Instant) -> Self {
        Self { last_success, due: BTreeMap::new(), failures: BTreeMap::new(), longest_pause: Duration::ZERO }
    }
}

impl Deadlines {
    fn postpone_to(&mut self, now: Instant) {
        self.last_success = now;
        self.due.values_mut().for_each(|due| *due = now.max(*due));
    }

    fn check(&mut self, now: Instant) -> Result<(), String> {
        self.longest_pause = self.longest_pause.max(now - self.last_success);
        if now > self.last_success + PAUSE_MAX {
            return Err(format!("no broker serves for {PAUSE_MAX:?}: {:?}", self.failures.values()));
        }
        match self.due.iter().find(|(_, due)| now > **due + LATENESS_MAX) {
            Some((value, _)) => {
                Err(format!("value {value} is not delivered within {LATENESS_MAX:?} of its time"))
            }
            None => Ok(()),
        }
    }
}

fn into_result(completion: Completion) -> Result<Response, String> {
    match completion {
        Completion::Ok(response) => Ok(response),
        Completion::Fail(reason) | Completion::Unknown(reason) => Err(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_beyond_the_limit_is_a_finding() {
        let started = Instant::now();
        let mut deadlines = Deadlines::from(started);
        assert_eq!(deadlines.check(started + PAUSE_MAX), Ok(()));
        assert!(
            deadlines
                .check(started + PAUSE_MAX + FAILOVER_DELAY)
                .unwrap_err()
                .starts_with("no broker serves")
        );
    }

    #[test]
    fn a_time_without_a_majority_postpones_a_delivery_and_does_not_cancel_it() {
        let started = Instant::now();
        let (mut deadlines, back) = (Deadlines::from(started), started + 2 * LATENESS_MAX);
        deadlines.due.insert(7, started);
        deadlines.postpone_to(back);
        deadlines.last_success = back + LATENESS_MAX;
        assert_eq!(deadlines.check(back + LATENESS_MAX), Ok(()));
        assert!(
            deadlines
                .check(back + LATENESS_MAX + FAILOVER_DELAY)
                .unwrap_err()
                .starts_with("value 7 is not delivered")
        );
    }
}

//! Decides when a failed send is retried, and which brokers are avoided meanwhile. No I/O: time is an argument.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::ResponseCode;

use crate::error::ClientError;

/// The kind of a failure, which decides whether the send is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Nothing was stored, and a retry may succeed: no connection, no leader, no route, or a busy broker.
    NotDone,
    /// The response is missing or unclear, so a retry may store the message twice.
    Unknown,
    /// A permanent refusal.
    Final,
}

impl Failure {
    /// The kind of this error.
    pub fn of(error: &ClientError) -> Self {
        match error {
            ClientError::Remoting(error) if error.is_unsent() => Self::NotDone,
            ClientError::Remoting(_) => Self::Unknown,
            ClientError::NameServers { .. }
            | ClientError::NoRoute { .. }
            | ClientError::NoQueue { .. }
            | ClientError::BrokerUnknown { .. } => Self::NotDone,
            ClientError::Refused { .. } if error.is_denial() => Self::Final,
            ClientError::Refused { code, .. } => Self::from_code(*code),
            _ => Self::Final,
        }
    }

    /// Classifies a response code. Retries what Java's producers do (RocketMQ 5.3.3
    /// `DefaultMQProducer.retryResponseCodes`) except denials, plus the not-leader codes.
    fn from_code(code: i32) -> Self {
        match ResponseCode::try_from(code) {
            Ok(
                ResponseCode::ServiceNotAvailable
                | ResponseCode::SystemBusy
                | ResponseCode::NotLeaderForQueue
                | ResponseCode::FlowControl
                | ResponseCode::GoAway,
            ) => Self::NotDone,
            Ok(
                ResponseCode::SystemError
                | ResponseCode::TopicNotExist
                | ResponseCode::NoBuyerId
                | ResponseCode::NotInCurrentUnit,
            ) => Self::Unknown,
            _ => Self::Final,
        }
    }
}

/// Whether a leader change may have caused this error, so that it is transient.
pub(crate) fn may_be_failover(error: &ClientError) -> bool {
    match error {
        ClientError::Remoting(_) | ClientError::NameServers { .. } => !error.is_stopped(),
        _ if error.is_denial() => false,
        // A follower responds with a system error if it forwarded a request to the leader, and does not know the outcome.
        _ => {
            Failure::of(error) == Failure::NotDone || error.response_code() == Some(ResponseCode::SystemError)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// Refresh the route and try again after this pause.
    Retry(Duration),
    /// Return the error to the application.
    GiveUp,
}

/// The backoffs between attempts; the last one repeats. The first retry is immediate, because another broker may work;
/// later ones wait for an election.
const BACKOFFS: [Duration; 4] =
    [Duration::ZERO, Duration::from_millis(20), Duration::from_millis(50), Duration::from_millis(100)];

/// The limits of one send.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// The time for all attempts.
    pub budget: Duration,
    /// How many failures that may have stored the message are retried.
    pub unknown_retries_max: u32,
}

impl RetryPolicy {
    /// Decides after a failed attempt. `attempts` counts all failures and `unknowns` the `Unknown` ones, both including
    /// this one.
    pub fn decide(&self, failure: Failure, attempts: u32, unknowns: u32, elapsed: Duration) -> RetryDecision {
        let backoff = BACKOFFS[(attempts.max(1) as usize - 1).min(BACKOFFS.len() - 1)];
        let allowed = match failure {
            Failure::NotDone => true,
            Failure::Unknown => unknowns <= self.unknown_retries_max,
            Failure::Final => false,
        };
        if allowed && elapsed + backoff < self.budget {
            RetryDecision::Retry(backoff)
        } else {
            RetryDecision::GiveUp
        }
    }
}

/// How long a producer avoids a broker name after a failed send, if another one is available.
const AVOIDANCE_TTL: Duration = Duration::from_secs(2);

/// The broker names at which sends have failed recently.
#[derive(Debug, Default)]
pub struct FaultyBrokers {
    avoided_until: BTreeMap<String, Instant>,
}

impl FaultyBrokers {
    pub fn record_failure(&mut self, broker: &str, now: Instant) {
        self.avoided_until.retain(|_, until| *until > now);
        self.avoided_until.insert(broker.to_owned(), now + AVOIDANCE_TTL);
    }

    pub fn record_success(&mut self, broker: &str) {
        if !self.avoided_until.is_empty() {
            self.avoided_until.remove(broker);
        }
    }

    /// Whether another broker is preferred to this one.
    pub fn is_avoided(&self, broker: &str, now: Instant) -> bool {
        self.avoided_until.get(broker).is_some_and(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use remoting::RemotingError;

    use super::*;

    const POLICY: RetryPolicy = RetryPolicy { budget: Duration::from_secs(3), unknown_retries_max: 2 };

    fn refused(code: i32) -> ClientError {
        ClientError::Refused { peer: "b".to_owned(), code, remark: None }
    }

    #[test]
    fn failures_are_classified_by_whether_the_message_may_be_stored() {
        let connect = RemotingError::Connect {
            address: "b".to_owned(),
            source: Arc::new(std::io::ErrorKind::ConnectionRefused.into()),
        };
        let peer = ([127, 0, 0, 1], 1).into();
        let table = [
            (ClientError::from(connect), Failure::NotDone),
            (RemotingError::Closed { peer }.into(), Failure::Unknown),
            (RemotingError::Timeout { peer }.into(), Failure::Unknown),
            (refused(14), Failure::NotDone),
            (refused(2), Failure::NotDone),
            (refused(501), Failure::NotDone),
            (refused(1), Failure::Unknown),
            (refused(17), Failure::Unknown),
            (refused(16), Failure::Final),
            (refused(13), Failure::Final),
            (refused(29), Failure::Final),
            (refused(123_456), Failure::Final),
            (ClientError::Stopped, Failure::Final),
        ];
        for (error, failure) in table {
            assert_eq!(Failure::of(&error), failure, "{error}");
        }
    }

    #[test]
    fn the_denial_of_rocketmq_4_is_no_failover_although_it_is_a_system_error() {
        let remark = Some("org.apache.rocketmq.acl.common.AclException: No acl config for ann".to_owned());
        let denial = ClientError::Refused { peer: "b".to_owned(), code: 1, remark };
        assert_eq!(Failure::of(&denial), Failure::Final);
        assert!(!may_be_failover(&denial) && may_be_failover(&refused(1)));
    }

    #[test]
    fn a_send_that_stored_nothing_is_retried_until_the_budget_ends() {
        assert_eq!(
            POLICY.decide(Failure::NotDone, 1, 0, Duration::ZERO),
            RetryDecision::Retry(Duration::ZERO)
        );
        assert_eq!(
            POLICY.decide(Failure::NotDone, 30, 0, Duration::from_millis(2800)),
            RetryDecision::Retry(Duration::from_millis(100))
        );
        assert_eq!(
            POLICY.decide(Failure::NotDone, 30, 0, Duration::from_millis(2950)),
            RetryDecision::GiveUp
        );
    }

    #[test]
    fn a_send_that_may_be_stored_has_limited_retries() {
        for unknowns in 1..=2 {
            assert_matches!(
                POLICY.decide(Failure::Unknown, unknowns, unknowns, Duration::ZERO),
                RetryDecision::Retry(_)
            );
        }
        assert_eq!(POLICY.decide(Failure::Unknown, 3, 3, Duration::ZERO), RetryDecision::GiveUp);
        assert_eq!(POLICY.decide(Failure::Final, 1, 0, Duration::ZERO), RetryDecision::GiveUp);
    }

    #[test]
    fn a_broker_that_failed_is_avoided_for_a_while_or_until_it_succeeds() {
        let (start, mut faults) = (Instant::now(), FaultyBrokers::default());
        faults.record_failure("a", start);
        faults.record_failure("b", start);
        assert!(faults.is_avoided("a", start + Duration::from_secs(1)));
        assert!(!faults.is_avoided("c", start));
        faults.record_success("a");
        assert!(!faults.is_avoided("a", start + Duration::from_secs(1)));
        assert!(!faults.is_avoided("b", start + AVOIDANCE_TTL));
    }
}

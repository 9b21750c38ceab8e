//! Enforces the setting `sendLimits` with token buckets (docs/adr/0065). The caller passes the time.
//!
//! Invariant: a send is admitted while its limits have any credit, and is then charged in full. So no send is too large
//! to pass, and the average stays at the limit. Credit accrues for a second at most.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::config::{LimitScope, SendLimit, SendLimits};

/// The longest time for which unused credit accrues.
const BURST: Duration = Duration::from_secs(1);
/// The most multi-message gRPC calls whose decision is cached.
const CALLS_MAX: usize = 256;

#[derive(Debug, Clone, Copy)]
pub(super) struct SendUsage {
    /// The indexes of the applicable limits: the topic's and the user's.
    pub(super) limits: [Option<usize>; 2],
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// A one-way send is stored even over a limit.
    pub(super) is_oneway: bool,
    /// The gRPC call whose messages are admitted or refused together: its client and its number.
    pub(super) call: Option<(SocketAddr, u64)>,
}

impl SendUsage {
    /// The usage of one empty message; `None` if no limit applies.
    pub(super) fn new(limits: &SendLimits, topic: &str, user: &str) -> Option<Self> {
        let limits = [limits.position(LimitScope::Topic, topic), limits.position(LimitScope::User, user)];
        let usage = Self { limits, messages: 1, bytes: 0, is_oneway: false, call: None };
        limits.iter().any(Option::is_some).then_some(usage)
    }
}

/// Counts the messages that exceeded a limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LimitExcess {
    pub(crate) refused: u64,
    /// One-way sends, which were stored.
    pub(crate) stored: u64,
}

#[derive(Debug, Default)]
pub(crate) struct SendLimiter(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    limits: SendLimits,
    buckets: Vec<TokenBucket>,
    /// The latest calls, the newest first.
    calls: VecDeque<CallDecision>,
}

#[derive(Debug, Clone, Copy, Default)]
struct TokenBucket {
    /// For messages and for bytes: when the usage so far is paid off at the limit's rate.
    paid_at: [Option<Instant>; 2],
    excess: LimitExcess,
}

#[derive(Debug, Clone, Copy)]
struct CallDecision {
    call: (SocketAddr, u64),
    at: Instant,
    /// Whether the call's first message has exceeded a limit.
    is_exceeded: bool,
}

impl SendLimiter {
    /// The limit that a send exceeds, if there is one. `usage` must come from the same `limits`.
    pub(super) fn find_exceeded<'l>(
        &self,
        limits: &'l SendLimits,
        usage: &SendUsage,
        now: Instant,
    ) -> Option<&'l SendLimit> {
        let mut state = self.state(limits);
        let mut applying = usage.limits.into_iter().flatten();
        let exhausted = applying.clone().find(|at| state.buckets[*at].is_exhausted(now));
        let is_exceeded = match usage.call {
            Some(call) => state.decide_call(CallDecision { call, at: now, is_exceeded: exhausted.is_some() }),
            None => exhausted.is_some(),
        };
        let at = exhausted.or_else(|| applying.next()).filter(|_| is_exceeded)?;
        let excess = &mut state.buckets[at].excess;
        *(if usage.is_oneway { &mut excess.stored } else { &mut excess.refused }) += usage.messages;
        Some(&limits.all()[at])
    }

    pub(super) fn charge(&self, limits: &SendLimits, usage: &SendUsage, now: Instant) {
        let mut state = self.state(limits);
        for at in usage.limits.into_iter().flatten() {
            let limit = &limits.all()[at];
            let costs = [(usage.messages, limit.messages), (usage.bytes, limit.bytes)];
            for (paid_at, (amount, rate)) in state.buckets[at].paid_at.iter_mut().zip(costs) {
                if let Some(nanos) = amount.saturating_mul(1_000_000_000).checked_div(rate) {
                    *paid_at = Some(paid_at.map_or(now, |at| at.max(now)) + Duration::from_nanos(nanos));
                }
            }
        }
    }

    /// The counts of messages over each limit.
    pub(crate) fn excess(&self, limits: &SendLimits) -> Vec<LimitExcess> {
        self.state(limits).buckets.iter().map(|bucket| bucket.excess).collect()
    }

    /// The state for these limits. A changed limit starts with full credit.
    fn state(&self, limits: &SendLimits) -> MutexGuard<'_, Inner> {
        let mut state = self.0.lock();
        if !state.limits.is_clone_of(limits) {
            let carry_over = |limit: &SendLimit| {
                let at = state.limits.position(limit.scope, &limit.name)?;
                let (known, is_same) = (state.buckets[at], state.limits.all()[at] == *limit);
                Some(if is_same {
                    known
                } else {
                    TokenBucket { excess: known.excess, ..TokenBucket::default() }
                })
            };
            let buckets = limits.all().iter().map(|limit| carry_over(limit).unwrap_or_default()).collect();
            (state.buckets, state.limits) = (buckets, limits.clone());
        }
        debug_assert_eq!(state.buckets.len(), limits.all().len(), "each limit has one bucket");
        state
    }
}

impl Inner {
    /// Whether a call exceeds a limit. Its first message decides, because a client retries the whole call if part is
    /// rejected. The decision expires, so that a client cannot reuse it to bypass the limit.
    fn decide_call(&mut self, new: CallDecision) -> bool {
        let is_known = |known: &&CallDecision| known.call == new.call && new.at < known.at + BURST;
        if let Some(known) = self.calls.iter().find(is_known) {
            return known.is_exceeded;
        }
        self.calls.truncate(CALLS_MAX - 1);
        self.calls.push_front(new);
        new.is_exceeded
    }
}

impl TokenBucket {
    fn is_exhausted(&self, now: Instant) -> bool {
        self.paid_at.iter().flatten().any(|paid_at| *paid_at >= now + BURST)
    }
}

#[cfg(test)]
mod tests {
    use daemon::ConfigValue;

    use super::*;

    struct Fixture(SendLimiter, SendLimits, Instant);

    impl Fixture {
        fn new(limits: &str) -> Self {
            Self(SendLimiter::default(), SendLimits::parse(limits).unwrap(), Instant::now())
        }

        fn usage(&self, topic: &str, user: &str) -> SendUsage {
            SendUsage::new(&self.1, topic, user).unwrap()
        }

        fn admits(&self, usage: SendUsage, ms: u64) -> bool {
            let now = self.2 + Duration::from_millis(ms);
            let is_admitted = self.0.find_exceeded(&self.1, &usage, now).is_none();
            if is_admitted {
                self.0.charge(&self.1, &usage, now);
            }
            is_admitted
        }
    }

    #[test]
    fn a_flood_gets_the_rate_of_its_limit_and_one_second_more() {
        let limiter = Fixture::new("topic:orders,messages=100");
        let admitted = (0..10_000).filter(|ms| limiter.admits(limiter.usage("orders", ""), *ms)).count();
        assert_eq!(admitted, 1_100);
        assert_eq!(limiter.0.excess(&limiter.1), [LimitExcess { refused: 8_900, stored: 0 }]);
        assert!(SendUsage::new(&limiter.1, "payments", "").is_none());
    }

    #[test]
    fn a_message_larger_than_the_burst_is_admitted_and_charged_afterwards() {
        let limiter = Fixture::new("topic:orders,bytes=1000");
        let large = SendUsage { bytes: 5_000, ..limiter.usage("orders", "") };
        assert_eq!([0, 4_000, 4_001].map(|ms| limiter.admits(large, ms)), [true, false, true]);
    }

    #[test]
    fn a_send_that_one_limit_refuses_costs_the_other_nothing() {
        let limiter = Fixture::new("topic:orders,messages=2;user:noisy,messages=1");
        let users = ["noisy", "noisy", "noisy", "quiet", "quiet"];
        let admitted = users.map(|user| limiter.admits(limiter.usage("orders", user), 0));
        assert_eq!(admitted, [true, false, false, true, false]);
    }

    #[test]
    fn the_messages_of_one_call_share_a_decision_for_a_second() {
        let limiter = Fixture::new("topic:orders,messages=2");
        let call_usage = |number| SendUsage {
            call: Some((SocketAddr::from(([10, 0, 0, 1], 7)), number)),
            ..limiter.usage("orders", "")
        };
        assert!((0..5).all(|_| limiter.admits(call_usage(1), 0)));
        assert!(!limiter.admits(call_usage(1), 1_000));
        assert_eq!([1_500, 1_501].map(|ms| limiter.admits(call_usage(2), ms)), [false, false]);
        assert!(limiter.admits(call_usage(3), 1_501));
    }

    #[test]
    fn only_a_changed_limit_resets_its_debt() {
        let mut limiter = Fixture::new("topic:a,messages=1;topic:b,messages=1");
        assert!(["a", "b"].iter().all(|topic| limiter.admits(limiter.usage(topic, ""), 0)));
        limiter.1 = SendLimits::parse("topic:a,messages=2;topic:b,messages=1").unwrap();
        assert_eq!(["a", "b"].map(|topic| limiter.admits(limiter.usage(topic, ""), 0)), [true, false]);
    }
}

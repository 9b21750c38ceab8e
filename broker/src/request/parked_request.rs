//! A request that waits for a leader, or is in flight to it. Its *hold* is its long-polling time.

use std::time::{Duration, Instant};

use protocol::trireme_fields;

use super::handler_spec::{ForwardPolicy, Request};
use super::reply::Reply;

/// The longest time that the leader holds a long-polling request.
const HOLD_MAX: Duration = Duration::from_secs(120);
/// The field with the time from which a leader counts a pop's hold. If it is absent or 0, the hold starts on arrival.
const BORN_TIME: &str = "bornTime";

pub(super) struct ParkedRequest {
    pub(super) request: Request,
    pub(super) reply: Reply,
    pub(super) policy: ForwardPolicy,
    pub(super) deadline: Instant,
}

impl ParkedRequest {
    pub(super) fn was_forwarded(&self) -> bool {
        self.request.command.ext_fields.contains(trireme_fields::FORWARDED_BY)
    }

    /// Drops the request if its client has gone: the client may have sent it again elsewhere.
    pub(super) fn unless_cancelled(self) -> Option<Self> {
        let reply = self.reply.unless_cancelled(&self.request.caller)?;
        Some(Self { reply, ..self })
    }

    pub(super) fn bytes(&self) -> usize {
        self.request.bytes()
    }

    /// For how long the leader may hold the request for long polling.
    pub(super) fn hold_time(&self) -> Duration {
        self.policy.hold.map_or(Duration::ZERO, |field| self.request.duration_field(field).min(HOLD_MAX))
    }

    /// Accounts for the time spent at a former leader. That shortens the remaining hold, and does not count as waiting
    /// for a leader.
    pub(super) fn after_time_at_leader(mut self, took: Duration) -> Self {
        self.deadline += took.min(self.hold_time());
        self.shorten_hold(took);
        self
    }

    /// Moves the start of the hold forward, and keeps its end. A pop that is held for longer than its client waits would hide
    /// messages that its client never gets.
    pub(super) fn shorten_hold(&mut self, elapsed: Duration) {
        let Some(field) = self.policy.hold else { return };
        let hold_ms = self.hold_time().as_millis() as i64;
        let born_ms = self.request.duration_field(BORN_TIME).as_millis() as i64;
        // Leave one millisecond: a leader serves a pop with no polling time however late it arrives.
        let spent_ms = (elapsed.as_millis() as i64).min(hold_ms - 1).max(0);
        let fields = &mut self.request.command.ext_fields;
        fields.insert_i64(field, hold_ms - spent_ms);
        if born_ms > 0 {
            fields.insert_i64(BORN_TIME, born_ms.saturating_add(spent_ms));
        }
    }
}

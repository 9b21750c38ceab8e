//! Plans the changes of the broker setting `sendLimits`, which has the send rate limits of all topics and users.

use config::{LimitScope, SEND_LIMITS, SendLimit};
use daemon::{ConfigValue, Properties};
use protocol::{RemotingCommand, RequestCode};

use super::{PlanBuilder, field_line};
use crate::change::error::ChangeError;
use crate::change::fields::SendRates;
use crate::change::plan::ChangeVerb;

impl PlanBuilder<'_> {
    pub(in crate::change) fn put_send_limit(
        &mut self,
        index: usize,
        scope: LimitScope,
        name: &str,
        rates: SendRates,
    ) -> Result<(), ChangeError> {
        let resource = &format!("{} {name}", scope.name());
        let unlimited = SendLimit { scope, name: name.to_owned(), messages: 0, bytes: 0 };
        if !unlimited.is_valid() {
            let reason = "it cannot have a send limit: the name is invalid, or is that of a retry or dead letter topic";
            return Err(ChangeError::invalid(resource, reason));
        }
        if self.send_limits[index].is_empty() {
            let reason = format!(
                "{} does not support send limits: it is not a Trireme broker",
                self.broker_name(index)
            );
            return Err(ChangeError::invalid(resource, reason));
        }
        self.always_sends_limits |= !self.is_strict();
        let text = |limit: &SendLimit| if *limit == unlimited { "none".to_owned() } else { limit.rates() };
        let mut line = None;
        for limits in &mut self.send_limits[index] {
            let before = limits.get(scope, name).unwrap_or(&unlimited);
            let (messages, bytes) =
                (rates.messages.unwrap_or(before.messages), rates.bytes.unwrap_or(before.bytes));
            let after = SendLimit { messages, bytes, ..unlimited.clone() };
            if after != *before {
                line.get_or_insert_with(|| {
                    field_line(ChangeVerb::Update, "sendLimit", &text(before), &text(&after))
                });
                *limits = limits.with(after);
            }
        }
        if let Some(line) = line {
            self.record(ChangeVerb::Update, resource, vec![line], index);
        }
        Ok(())
    }

    pub(in crate::change) fn remove_send_limit(&mut self, index: usize, scope: LimitScope, name: &str) {
        for limits in self.send_limits[index].iter_mut().filter(|limits| limits.get(scope, name).is_some()) {
            *limits = limits.with(SendLimit { scope, name: name.to_owned(), messages: 0, bytes: 0 });
        }
    }

    /// Adds one request for each process whose limits have changed. Must be called after the last change.
    pub(in crate::change) fn add_send_limit_requests(&mut self) {
        for ((state, after), broker_requests) in
            self.states.iter().zip(&self.send_limits).zip(&mut self.broker_requests)
        {
            for ((address, before), after) in state.send_limits.iter().zip(after) {
                if before != after || self.always_sends_limits {
                    let body = Properties::from_iter([(SEND_LIMITS, after.print())]).to_text();
                    let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(body);
                    broker_requests.requests.push((address.clone(), request));
                }
            }
        }
    }
}

//! The send limits, and the messages that exceeded them.

use std::fmt;

use super::page::{MetricsPage, labels};
use crate::config::SendLimit;
use crate::parts::BrokerParts;

pub(super) fn write(parts: &BrokerParts, page: &mut MetricsPage<'_>) -> fmt::Result {
    let limits = parts.config.get().broker.send_limits.clone();
    let labels_for =
        |limit: &SendLimit, more| labels(&[("limited", limit.scope.name()), ("name", &limit.name), more]);
    let (mut rates, mut exceeded) = (Vec::new(), Vec::new());
    for (limit, excess) in limits.all().iter().zip(parts.produce.send_limiter.excess(&limits)) {
        let limited = [("messages", limit.messages), ("bytes", limit.bytes)].into_iter();
        let limited = limited.filter(|(_, rate)| *rate > 0);
        rates.extend(limited.map(|(unit, rate)| (labels_for(limit, ("unit", unit)), rate as f64)));
        exceeded.push((labels_for(limit, ("outcome", "refused")), excess.refused));
        // One-way sends get no response, so they are stored even over the limit.
        exceeded.push((labels_for(limit, ("outcome", "stored")), excess.stored));
    }
    page.gauge("rocketmq_send_limit", "send limit of a topic or user, per second", rates)?;
    page.counter("rocketmq_send_limit_exceeded_messages", "messages that were sent over a limit", exceeded)
}

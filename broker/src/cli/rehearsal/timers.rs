//! Compares delayed messages, timer messages and unacked popped messages before and after an import. RocketMQ records the
//! popped ones as timer messages.

use std::collections::{BTreeMap, BTreeSet};

use import::RehearsalResult;
use protocol::message::MessageView;
use protocol::{properties as names, topic};

use super::compared_brokers::{ComparedBrokers, FINISH_AT_ROCKETMQ_HINT, MessageLocation};
use crate::consume::pop::{GroupQueue, ReviveWindow, logical_offsets};
use crate::error::BrokerError;
use crate::request::unsigned;

pub(super) fn compare_progress(
    brokers: &ComparedBrokers<'_>,
    result: &mut RehearsalResult,
) -> Result<(), BrokerError> {
    let (ComparedBrokers { trireme, rocketmq }, mut pending) = (brokers, 0);
    for queue in trireme.store.queues_of(topic::SCHEDULE) {
        let level = queue.queue_id() + 1;
        let offset = rocketmq.delays.get(&level.cast_signed()).copied().map_or(0, unsigned);
        let lag = brokers.compare_lag(
            topic::SCHEDULE,
            queue.queue_id(),
            offset,
            trireme.scheduled.delay_progress.get(level).map_or(0, unsigned),
        )?;
        pending += lag.pending;
        if lag.skipped > 0 {
            result.lost.push(format!(
                "at least {} messages of delay level {level} would never be delivered. {FINISH_AT_ROCKETMQ_HINT}",
                lag.skipped
            ));
        }
    }
    result.preserved.push(format!("{pending} delayed messages and retries wait for their delay level"));
    let skipped = brokers
        .compare_lag(topic::TIMER, 0, rocketmq.timer_offset, trireme.scheduled.timer.rocketmq_read_offset())?
        .skipped;
    if skipped > 0 {
        result.lost.push(format!(
            "at least {skipped} timer messages could count as delivered. {FINISH_AT_ROCKETMQ_HINT}"
        ));
    }
    Ok(())
}

/// Replays RocketMQ's revive log (its record of pops and acks), and checks that each unacked message would be redelivered.
pub(super) fn compare_pops(
    brokers: &ComparedBrokers<'_>,
    result: &mut RehearsalResult,
) -> Result<(), BrokerError> {
    let (trireme, mut window, mut pending) = (brokers.trireme, ReviveWindow::default(), 0);
    let mut unknown = 0;
    let mut add = |record: &MessageView<'_>| unknown += u64::from(window.add(record).is_err());
    trireme.scheduled.timer.for_each_undelivered(
        &trireme.store,
        trireme.runtime.unix_ms(),
        &mut |message| match message
            .property(names::REAL_TOPIC)
            .is_some_and(|name| name.starts_with(topic::REVIVE_PREFIX))
        {
            true => add(message),
            false => pending += 1,
        },
    )?;
    for name in trireme.store.topics().iter().filter(|name| name.starts_with(topic::REVIVE_PREFIX)) {
        for queue in trireme.store.queues_of(name) {
            let done = trireme.metadata.offsets.get(topic::REVIVE_GROUP, name, queue.queue_id());
            for queue_offset in
                done.map_or(0, |done| unsigned(done + 1)).max(queue.min_offset())..queue.max_offset()
            {
                if let Some(record) = brokers.record(name, queue.queue_id(), queue_offset)? {
                    add(&MessageView::parse(&record)?);
                }
            }
        }
    }
    result.preserved.push(format!("{pending} timer messages wait for their delivery time"));
    if unknown > 0 {
        result.lost.push(format!(
            "{unknown} records of RocketMQ's revive log are unknown. Let POP consumers finish at RocketMQ"
        ));
    }
    let exists = |name: &GroupQueue| {
        trireme.metadata.groups.get(&name.group).is_some() && trireme.store.has_topic(&name.topic)
    };
    let popped: Vec<_> = window.unacknowledged(u64::MAX).filter(|(name, ..)| exists(name)).collect();
    let redelivered: BTreeSet<_> =
        logical_offsets(&trireme.store, popped.iter().cloned())?.into_iter().collect();
    let (mut count, mut missed) = (0, BTreeMap::<GroupQueue, u64>::new());
    for (name, offset) in popped.into_iter().map(|(name, offset, _)| (name, offset)).collect::<BTreeSet<_>>()
    {
        match brokers.find(&name.topic, name.queue, offset)? {
            MessageLocation::At(queue_offset) if redelivered.contains(&(name.clone(), queue_offset)) => {
                count += 1
            }
            MessageLocation::At(_) | MessageLocation::Missing => *missed.entry(name).or_default() += 1,
            MessageLocation::Expired | MessageLocation::BeyondEnd => {}
        }
    }
    result.preserved.push(format!("{count} popped messages wait for their acknowledgement"));
    result.lost.extend(missed.into_iter().map(|(GroupQueue { group, topic, queue }, count)| {
        format!(
            "group {group} would not get {count} unacknowledged messages of queue {queue} of topic {topic} again, because \
             RocketMQ's consume queue is missing entries. Let the group acknowledge them at RocketMQ"
        )
    }));
    Ok(())
}

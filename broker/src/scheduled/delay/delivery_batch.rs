//! Delivers a batch of due delay-level messages to their real topics. Messages that keep retention from deleting old segments are
//! *moved* instead: converted to timer messages.

use protocol::message::MessageView;
use protocol::{properties as names, topic};
use runtime::Wake;
use store::DiskAdmissionClass;

use crate::error::BrokerError;
use crate::log::{LogError, OnAppended};
use crate::metadata::topic::TopicTable;
use crate::produce::{MessageWriter, real_topic_and_queue, timer_out_ms};
use crate::scheduled::delivery::{FailurePolicy, InFlightAppends, deliver};

#[derive(Debug)]
pub(super) struct DelayedMessage<'a> {
    pub(super) message: MessageView<'a>,
    /// The due time, if the message moves to the timers.
    pub(super) timer_due_ms: Option<i64>,
}

/// Messages that were appended together.
#[derive(Debug)]
pub(super) struct DeliveryBatch {
    appends: InFlightAppends,
    /// The messages' queue offsets.
    offsets: Vec<u64>,
    is_move: bool,
}

#[derive(Debug)]
pub(super) struct BatchOutcome {
    /// Everything before this queue offset is delivered.
    pub(super) next: u64,
    /// The error of a message that was not stored, if there is one.
    pub(super) error: Option<LogError>,
    /// The end of the timer queue after the messages, if they were moved there.
    pub(super) moved_end_offset: Option<u64>,
}

impl DeliveryBatch {
    /// Appends copies of these messages, except those of deleted topics, and calls `wake` when the outcome is known.
    pub(super) fn start(
        writer: &MessageWriter,
        topics: &TopicTable,
        messages: &[DelayedMessage<'_>],
        admission: DiskAdmissionClass,
        wake: &Wake,
    ) -> Self {
        let position_of = |index: usize| messages[index].message.physical_offset;
        let mut indexes: Vec<usize> = (0..messages.len()).collect();
        indexes.retain(|index| !writer.purges.is_of_deleted_topic(messages[*index].message.bytes));
        let appends = InFlightAppends::start(
            indexes.into_iter(),
            FailurePolicy::Stop,
            wake,
            position_of,
            |index, done| {
                let DelayedMessage { message, timer_due_ms } = &messages[index];
                match timer_due_ms {
                    Some(due_ms) => move_to_timers(writer, message, *due_ms, done),
                    None => deliver(writer, topics, message, "", admission, done),
                }
            },
        );
        let offsets = messages.iter().map(|delayed| delayed.message.queue_offset).collect();
        Self { appends, offsets, is_move: messages.iter().any(|delayed| delayed.timer_due_ms.is_some()) }
    }

    /// The outcome, once known for every message. Those after the first failure are delivered again, to keep the
    /// level's order.
    pub(super) fn outcome(&self) -> Option<BatchOutcome> {
        let results = self.appends.results()?;
        let first_failed = results.failed.iter().min().map(|index| self.offsets[*index]);
        let end = self.offsets.last().map_or(0, |last| last + 1);
        let moved_end_offset = self.is_move.then_some(results.end);
        Some(BatchOutcome { next: first_failed.unwrap_or(end), error: results.error, moved_end_offset })
    }
}

/// Converts the message to a timer, whose due time is independent of its log position. An error means that it can never
/// be stored.
fn move_to_timers(
    writer: &MessageWriter,
    message: &MessageView<'_>,
    due_ms: i64,
    done: OnAppended,
) -> Result<(), BrokerError> {
    real_topic_and_queue(message)?;
    let properties = timer_properties(&message.all_properties(), due_ms);
    let copy = writer.copy_fields(message, &properties, topic::TIMER, 0);
    writer.append_with_admission(DiskAdmissionClass::Move, &copy, false, done)
}

/// The properties of a message that is due at this time, without those of an earlier delivery time.
fn timer_properties(properties: &str, due_ms: i64) -> String {
    let stale_names = [names::TIMER_OUT_MS, names::TIMER_ROLL_TIMES, names::TIMER_DEL_UNIQKEY];
    // Dropped if the properties would otherwise exceed the size limit.
    let added_by_broker = [names::MSG_REGION, names::TRACE_ON, names::CLUSTER];
    let mut text = names::without(properties, &stale_names);
    let time = timer_out_ms(due_ms).to_string();
    if text.len() + names::TIMER_OUT_MS.len() + time.len() + 2 >= names::PROPERTIES_BYTES_MAX {
        text = names::without(&text, &added_by_broker);
    }
    names::append(&mut text, names::TIMER_OUT_MS, &time);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_due_time_fits_into_the_longest_properties_and_replaces_an_older_one() {
        let added = "MSG_REGION\u{1}R\u{2}TRACE_ON\u{1}true\u{2}CLUSTER\u{1}C\u{2}TIMER_OUT_MS\u{1}9\u{2}";
        let longest = names::PROPERTIES_BYTES_MAX - 1 - added.len() - "P\u{1}\u{2}".len();
        for (padding, is_traced) in [(10, true), (longest, false)] {
            let sent = format!("P\u{1}{}\u{2}", "p".repeat(padding));
            let text = timer_properties(&format!("{sent}{added}"), 1_767_225_600_500);
            assert!(text.len() < names::PROPERTIES_BYTES_MAX);
            assert!(text.starts_with(&sent));
            assert_eq!(text.matches(names::TIMER_OUT_MS).count(), 1);
            assert_eq!(names::get(&text, names::TIMER_OUT_MS), Some("1767225600500"));
            assert_eq!(names::get(&text, names::TRACE_ON).is_some(), is_traced);
        }
    }
}

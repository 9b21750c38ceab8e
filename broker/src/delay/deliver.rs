//! Delivers a batch of delayed messages to their own topic and queue when they are due, or moves them to the timers earlier if
//! they pin old segments.

use protocol::message::MessageView;
use protocol::{properties as names, topic};
use runtime::Wake;
use store::Admission;

use crate::delivery::{AfterFailure, Flight, deliver};
use crate::error::BrokerError;
use crate::log::{LogError, OnAppended};
use crate::message::{MessageWriter, destination_of, timer_out_ms};
use crate::topic::TopicTable;

/// A message with a delay level.
#[derive(Debug)]
pub(super) struct Delayed<'a> {
    pub(super) message: MessageView<'a>,
    /// The due time, if the message moves to the timers.
    pub(super) for_timers: Option<i64>,
}

/// Messages that were appended together.
#[derive(Debug)]
pub(super) struct Batch {
    flight: Flight,
    /// Their queue offsets.
    offsets: Vec<u64>,
    is_move: bool,
}

/// The outcome of a batch.
#[derive(Debug)]
pub(super) struct Delivered {
    /// Everything before this queue offset is delivered.
    pub(super) next: u64,
    /// The error of a message that was not stored, if there is one.
    pub(super) failed: Option<LogError>,
    /// The end of the timers' queue behind the messages, if they were moved there.
    pub(super) moved_until: Option<u64>,
}

impl Batch {
    /// Appends copies of these messages, except the purged ones, and calls `wake` when the outcome is known.
    pub(super) fn begin(
        writer: &MessageWriter,
        topics: &TopicTable,
        messages: &[Delayed<'_>],
        admission: Admission,
        wake: &Wake,
    ) -> Self {
        let place = |number: usize| messages[number].message.physical_offset;
        let mut numbers: Vec<usize> = (0..messages.len()).collect();
        numbers.retain(|number| !writer.purges.covers(messages[*number].message.bytes));
        let flight = Flight::begin(numbers.into_iter(), AfterFailure::Stop, wake, place, |number, done| {
            let Delayed { message, for_timers } = &messages[number];
            match for_timers {
                Some(due_ms) => to_timers(writer, message, *due_ms, done),
                None => deliver(writer, topics, message, "", admission, done),
            }
        });
        let offsets = messages.iter().map(|delayed| delayed.message.queue_offset).collect();
        Self { flight, offsets, is_move: messages.iter().any(|delayed| delayed.for_timers.is_some()) }
    }

    /// The outcome, once it is known for each message. Those behind the first one that was not stored are delivered again, so that
    /// a level keeps its order.
    pub(super) fn outcome(&self) -> Option<Delivered> {
        let landed = self.flight.landed()?;
        let first_failed = landed.failed.iter().min().map(|number| self.offsets[*number]);
        let end = self.offsets.last().map_or(0, |last| last + 1);
        let moved_until = self.is_move.then_some(landed.end);
        Some(Delivered { next: first_failed.unwrap_or(end), failed: landed.error, moved_until })
    }
}

/// Moves the message to the timers, which keep its due time wherever it lies in the log. An error means the same as for `append`.
fn to_timers(
    writer: &MessageWriter,
    message: &MessageView<'_>,
    due_ms: i64,
    done: OnAppended,
) -> Result<(), BrokerError> {
    destination_of(message)?;
    let properties = timer_properties(&message.all_properties(), due_ms);
    let copy = writer.copy_of(message, &properties, topic::TIMER, 0);
    writer.append_as(Admission::Move, &copy, false, done)
}

/// The properties of a message that is due at this time, without those of an earlier delivery time.
fn timer_properties(properties: &str, due_ms: i64) -> String {
    let earlier = [names::TIMER_OUT_MS, names::TIMER_ROLL_TIMES, names::TIMER_DEL_UNIQKEY];
    // The longest texts have no room for these, which the broker added when the message arrived.
    let own = [names::MSG_REGION, names::TRACE_ON, names::CLUSTER];
    let mut text = names::without(properties, &earlier);
    let time = timer_out_ms(due_ms).to_string();
    if text.len() + names::TIMER_OUT_MS.len() + time.len() + 2 >= names::PROPERTIES_BYTES_MAX {
        text = names::without(&text, &own);
    }
    names::append(&mut text, names::TIMER_OUT_MS, &time);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_message_finds_room_in_the_longest_properties_and_replaces_an_older_one() {
        let added = "MSG_REGION\u{1}R\u{2}TRACE_ON\u{1}true\u{2}CLUSTER\u{1}C\u{2}TIMER_OUT_MS\u{1}9\u{2}";
        let longest = names::PROPERTIES_BYTES_MAX - 1 - added.len() - "P\u{1}\u{2}".len();
        for (long, is_traced) in [(10, true), (longest, false)] {
            let sent = format!("P\u{1}{}\u{2}", "p".repeat(long));
            let text = timer_properties(&format!("{sent}{added}"), 1_767_225_600_500);
            assert!(text.len() < names::PROPERTIES_BYTES_MAX);
            assert!(text.starts_with(&sent));
            assert_eq!(text.matches(names::TIMER_OUT_MS).count(), 1);
            assert_eq!(names::get(&text, names::TIMER_OUT_MS), Some("1767225600500"));
            assert_eq!(names::get(&text, names::TRACE_ON).is_some(), is_traced);
        }
    }
}

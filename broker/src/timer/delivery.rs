//! The messages that the leader appends: due messages, copies of those that still wait, and notes.

use protocol::message::{MessageFields, MessageView, physical_offset};
use protocol::properties as names;
use protocol::topic::TIMER;
use runtime::Wake;
use store::Admission;
use timer::{Delivered, Timer};

use super::entry::Note;
use crate::delivery::{AfterFailure, Flight, deliver as deliver_message};
use crate::error::BrokerError;
use crate::log::{OnAppended, TransferGuard};
use crate::message::{MessageWriter, Purge};
use crate::topic::TopicTable;

/// A batch of due messages.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) timers: Vec<Timer>,
    pub(super) delivered: Delivered,
    /// The messages; once all of them are stored, the note about them.
    pub(super) flight: Flight,
    pub(super) is_noted: bool,
    /// Makes a leadership transfer wait until the note is written too, so that nothing is delivered twice.
    pub(super) _guard: Option<TransferGuard>,
}

/// Appends these messages to the topics that they were sent to, except the purged ones.
pub(super) fn deliver(
    writer: &MessageWriter,
    topics: &TopicTable,
    timers: &[Timer],
    numbers: impl Iterator<Item = usize>,
    wake: &Wake,
) -> Flight {
    let now_ms = writer.runtime.unix_ms();
    let numbers: Vec<usize> =
        numbers.filter(|number| !writer.purges.covers(&timers[*number].message)).collect();
    Flight::begin(numbers.into_iter(), AfterFailure::Continue, wake, place_in(timers), |number, done| {
        deliver_one(writer, topics, &timers[number], now_ms, done)
    })
}

/// An error means that the message can never be stored, and that `done` is not called.
fn deliver_one(
    writer: &MessageWriter,
    topics: &TopicTable,
    timer: &Timer,
    now_ms: i64,
    done: OnAppended,
) -> Result<(), BrokerError> {
    let message = MessageView::parse(&timer.message)?;
    let mut more = String::with_capacity(64);
    names::append(&mut more, names::TIMER_ENQUEUE_MS, &message.store_timestamp.to_string());
    names::append(&mut more, names::TIMER_DEQUEUE_MS, &now_ms.to_string());
    deliver_message(writer, topics, &message, &more, Admission::Delivery, done)
}

/// Appends copies of messages that still wait.
pub(super) fn copy(writer: &MessageWriter, timers: &[Timer], wake: &Wake) -> Flight {
    Flight::begin(0..timers.len(), AfterFailure::Continue, wake, place_in(timers), |number, done| {
        let timer = &timers[number];
        let message = MessageView::parse(&timer.message)?;
        let properties = message.all_properties();
        let fields = MessageFields {
            prepared_transaction_offset: i64::try_from(timer.position).unwrap_or(i64::MAX),
            ..writer.copy_of(&message, &properties, TIMER, 0)
        };
        writer.append_as(Admission::Move, &fields, false, done)
    })
}

/// Appends the records of these purges again.
pub(super) fn renew(writer: &MessageWriter, purges: &[&Purge], wake: &Wake) -> Flight {
    Flight::begin(
        0..purges.len(),
        AfterFailure::Continue,
        wake,
        |_| 0,
        |number, done| writer.append_purge(purges[number], done),
    )
}

/// Appends a note.
pub(super) fn write(writer: &MessageWriter, note: Note, wake: &Wake) -> Flight {
    let (body, properties) = (note.body(), note.properties());
    Flight::begin(
        0..1,
        AfterFailure::Continue,
        wake,
        |_| 0,
        |_, done| {
            let fields = MessageFields {
                properties: &properties,
                prepared_transaction_offset: Note::MARK,
                ..writer.fields(TIMER, 0, &body, writer.store_host())
            };
            writer.append_as(Admission::Move, &fields, false, done)
        },
    )
}

fn place_in(timers: &[Timer]) -> impl Fn(usize) -> u64 {
    |number| physical_offset(&timers[number].message).unwrap_or(0)
}

//! The leader's appends for timers: due messages, copies of pending ones for retention, and [`ProgressRecord`]s.

use protocol::message::{MessageFields, MessageView, physical_offset};
use protocol::properties as names;
use protocol::topic::TIMER;
use runtime::Wake;
use store::DiskAdmissionClass;
use timer::{DeliveredRange, Timer};

use super::entry::ProgressRecord;
use crate::error::BrokerError;
use crate::log::{OnAppended, TransferGuard};
use crate::metadata::topic::TopicTable;
use crate::produce::{MessageWriter, Purge};
use crate::scheduled::delivery::{FailurePolicy, InFlightAppends, deliver as deliver_message};

/// A batch of due messages.
#[derive(Debug)]
pub(super) struct TimerDelivery {
    pub(super) timers: Vec<Timer>,
    pub(super) delivered: DeliveredRange,
    /// The appends of the messages, and after those of their progress record.
    pub(super) appends: InFlightAppends,
    pub(super) is_appending_progress: bool,
    /// Defers a leadership transfer until the progress record is written, so that nothing is delivered twice.
    pub(super) _guard: Option<TransferGuard>,
}

/// Appends these messages to the topics that they were sent to, unless those were deleted since.
pub(super) fn deliver(
    writer: &MessageWriter,
    topics: &TopicTable,
    timers: &[Timer],
    indexes: impl Iterator<Item = usize>,
    wake: &Wake,
) -> InFlightAppends {
    let now_ms = writer.runtime.unix_ms();
    let indexes: Vec<usize> =
        indexes.filter(|index| !writer.purges.is_of_deleted_topic(&timers[*index].message)).collect();
    InFlightAppends::start(
        indexes.into_iter(),
        FailurePolicy::Continue,
        wake,
        position_lookup(timers),
        |index, done| deliver_one(writer, topics, &timers[index], now_ms, done),
    )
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
    deliver_message(writer, topics, &message, &more, DiskAdmissionClass::Delivery, done)
}

pub(super) fn append_copies(writer: &MessageWriter, timers: &[Timer], wake: &Wake) -> InFlightAppends {
    InFlightAppends::start(
        0..timers.len(),
        FailurePolicy::Continue,
        wake,
        position_lookup(timers),
        |index, done| {
            let timer = &timers[index];
            let message = MessageView::parse(&timer.message)?;
            let properties = message.all_properties();
            let fields = MessageFields {
                prepared_transaction_offset: i64::try_from(timer.position).unwrap_or(i64::MAX),
                ..writer.copy_fields(&message, &properties, TIMER, 0)
            };
            writer.append_with_admission(DiskAdmissionClass::Move, &fields, false, done)
        },
    )
}

/// Copies the records that discard a deleted topic's messages, so that retention does not delete them first.
pub(super) fn reappend_purges(writer: &MessageWriter, purges: &[&Purge], wake: &Wake) -> InFlightAppends {
    InFlightAppends::start(
        0..purges.len(),
        FailurePolicy::Continue,
        wake,
        |_| 0,
        |index, done| writer.append_purge(purges[index], done),
    )
}

pub(super) fn append_progress(
    writer: &MessageWriter,
    progress_record: ProgressRecord,
    wake: &Wake,
) -> InFlightAppends {
    let (body, properties) = (progress_record.body(), progress_record.properties());
    InFlightAppends::start(
        0..1,
        FailurePolicy::Continue,
        wake,
        |_| 0,
        |_, done| {
            let fields = MessageFields {
                properties: &properties,
                prepared_transaction_offset: ProgressRecord::MARKER,
                ..writer.fields(TIMER, 0, &body, writer.store_host())
            };
            writer.append_with_admission(DiskAdmissionClass::Move, &fields, false, done)
        },
    )
}

fn position_lookup(timers: &[Timer]) -> impl Fn(usize) -> u64 {
    |index| physical_offset(&timers[index].message).unwrap_or(0)
}

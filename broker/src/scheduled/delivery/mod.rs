//! The code that delay levels and timers share: appending due messages, and stopping cleanly.

mod in_flight;
mod service;

use protocol::message::{MessageFields, MessageView};
use protocol::properties::PROPERTIES_BYTES_MAX;
use store::DiskAdmissionClass;

use crate::error::BrokerError;
use crate::log::OnAppended;
use crate::metadata::topic::TopicTable;
use crate::produce::{MessageWriter, real_topic_and_queue};

pub(crate) use in_flight::{FailurePolicy, InFlightAppends};
pub(crate) use service::{
    DeliveryService, IDLE_POLL_INTERVAL, PENDING_POLL_INTERVAL, StopSignal, is_paused_leader,
};

/// Appends a due message to its real topic. Consumers get its properties as sent plus those of the delay, which
/// applications read. `broker_properties` are omitted if they do not fit.
///
/// An error means that the message can never be stored, and that `done` is not called.
pub(crate) fn deliver(
    writer: &MessageWriter,
    topics: &TopicTable,
    message: &MessageView<'_>,
    broker_properties: &str,
    admission: DiskAdmissionClass,
    done: OnAppended,
) -> Result<(), BrokerError> {
    let (topic, queue) = real_topic_and_queue(message)?;
    let queue = writer.delivery_queue(topics, topic, queue);
    let properties = message.all_properties();
    let has_space = properties.len() + broker_properties.len() < PROPERTIES_BYTES_MAX;
    let copy = MessageFields {
        broker_properties: if has_space { broker_properties } else { "" },
        ..writer.copy_fields(message, &properties, topic, queue)
    };
    writer.append_delivered(admission, &copy, false, done)
}

//! What delay levels and timers share: they append messages that are due, and end when these are stored.

mod flight;
mod service;

use protocol::message::{MessageFields, MessageView};
use protocol::properties::PROPERTIES_BYTES_MAX;
use store::Admission;

use crate::error::BrokerError;
use crate::log::OnAppended;
use crate::message::{MessageWriter, destination_of};
use crate::topic::TopicTable;

pub(crate) use flight::{AfterFailure, Flight};
pub(crate) use service::{DeliveryService, Ending, UNUSED_PERIOD, WAITING_PERIOD, is_paused};

/// Appends a message that waited to the topic that it was sent to. Consumers get its properties as sent, with those that
/// the wait added: applications read them. `more_properties` are left out of a message that has no room for them.
///
/// An error means that the message can never be stored, and that `done` is not called.
pub(crate) fn deliver(
    writer: &MessageWriter,
    topics: &TopicTable,
    message: &MessageView<'_>,
    more_properties: &str,
    admission: Admission,
    done: OnAppended,
) -> Result<(), BrokerError> {
    let (topic, queue) = destination_of(message)?;
    let queue = writer.queue_after_wait(topics, topic, queue);
    let properties = message.all_properties();
    let has_room = properties.len() + more_properties.len() < PROPERTIES_BYTES_MAX;
    let copy = MessageFields {
        more_properties: if has_room { more_properties } else { "" },
        ..writer.copy_of(message, &properties, topic, queue)
    };
    writer.append_delivered(admission, &copy, false, done)
}

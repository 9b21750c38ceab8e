//! Request-reply messaging: matches each reply message that a broker pushes with the `Producer::request` that waits for it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::BytesMut;
use parking_lot::Mutex;
use protocol::header::ReplyMessageRequestHeader;
use protocol::message::{MessageExt, MessageFields, encode_record, set_offsets_and_store_time};
use protocol::{MessageError, properties};
use tokio::sync::oneshot;

/// The requests of a client that wait for replies, by correlation id.
#[derive(Debug, Default)]
pub(crate) struct PendingReplies(Mutex<BTreeMap<String, oneshot::Sender<MessageExt>>>);

/// A request's entry in [`PendingReplies`], which is removed when this is dropped.
pub(crate) struct PendingReplyGuard<'a> {
    replies: &'a PendingReplies,
    pub(crate) correlation_id: String,
}

impl PendingReplies {
    pub(crate) fn register(
        &self,
        correlation_id: String,
    ) -> (PendingReplyGuard<'_>, oneshot::Receiver<MessageExt>) {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert(correlation_id.clone(), sender);
        (PendingReplyGuard { replies: self, correlation_id }, receiver)
    }

    /// Passes a reply that `broker` has pushed to the waiting request. A late or duplicate reply is dropped.
    pub(crate) fn receive(
        &self,
        header: &ReplyMessageRequestHeader,
        body: &[u8],
        broker: SocketAddr,
    ) -> Result<(), MessageError> {
        let born_host = header.born_host.parse().unwrap_or(broker);
        let store_host = header.store_host.parse().unwrap_or(broker);
        let mut fields = MessageFields::new(&header.topic, header.queue_id, body, born_host, store_host);
        fields.properties = header.properties.as_deref().unwrap_or_default();
        (fields.sys_flag, fields.flag) = (header.sys_flag, header.flag);
        fields.born_timestamp = header.born_timestamp;
        // Encode and decode a commit log record, because decoding decompresses the body. A reply has no offsets, so both are 0.
        let mut record = BytesMut::new();
        encode_record(&fields, &mut record)?;
        set_offsets_and_store_time(&mut record, 0, 0, header.store_timestamp);
        let reply = MessageExt::decode(&record.freeze())?;
        let waiter = reply.properties.get(properties::CORRELATION_ID).and_then(|id| self.0.lock().remove(id));
        if let Some(waiter) = waiter {
            // The request may have timed out just now.
            let _ = waiter.send(reply);
        }
        Ok(())
    }
}

impl Drop for PendingReplyGuard<'_> {
    fn drop(&mut self) {
        self.replies.0.lock().remove(&self.correlation_id);
    }
}

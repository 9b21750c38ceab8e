//! The response to a successful send, a broker's most frequent response, written directly as JSON.
//!
//! Its bytes equal those of a [`crate::RemotingCommand`] with these fields (a test compares the two), but no ext fields are
//! built and copied.

use std::net::{IpAddr, SocketAddr};

use bytes::{BufMut, BytesMut};
use data_encoding::HEXUPPER;

use super::{HEADER_LEN_MASK, PREFIX_BYTES};
use crate::command::VERSION;
use crate::json::escape_into;
use crate::message_id::OFFSET_ID_V4_LEN;

/// Enough for all but the ids, except with unusually long strings.
const BYTES_HINT: usize = 384;

/// The result of storing one message or a batch.
#[derive(Debug, Clone, Copy)]
pub struct SendResponse<'a> {
    /// The request id.
    pub opaque: i32,
    /// The broker's address, a part of each message id.
    pub store_host: SocketAddr,
    /// The commit log offset of each message, from which its id is built.
    pub physical_offsets: &'a [u64],
    /// The queue.
    pub queue_id: u32,
    /// The queue offset of the first message.
    pub queue_offset: u64,
    /// The unique key of the message; UTF-8.
    pub transaction_id: Option<&'a [u8]>,
    /// `MSG_REGION`.
    pub region: &'a str,
    /// `TRACE_ON`.
    pub is_traced: bool,
}

impl SendResponse<'_> {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        let start = out.len();
        out.reserve(BYTES_HINT + self.physical_offsets.len() * (OFFSET_ID_V4_LEN + 1));
        out.put_bytes(0, PREFIX_BYTES);
        out.put_slice(b"{\"code\":0,\"extFields\":{\"msgId\":\"");
        self.put_ids(out);
        out.put_slice(b"\",\"queueId\":\"");
        out.put_slice(itoa::Buffer::new().format(self.queue_id).as_bytes());
        out.put_slice(b"\",\"queueOffset\":\"");
        out.put_slice(itoa::Buffer::new().format(self.queue_offset as i64).as_bytes());
        if let Some(id) = self.transaction_id {
            out.put_slice(b"\",\"transactionId\":\"");
            escape_into(id, out);
        }
        out.put_slice(b"\",\"MSG_REGION\":\"");
        escape_into(self.region.as_bytes(), out);
        out.put_slice(if self.is_traced {
            b"\",\"TRACE_ON\":\"true\"}"
        } else {
            b"\",\"TRACE_ON\":\"false\"}"
        });
        out.put_slice(b",\"flag\":1,\"language\":\"JAVA\",\"opaque\":");
        out.put_slice(itoa::Buffer::new().format(self.opaque).as_bytes());
        out.put_slice(b",\"serializeTypeCurrentRPC\":\"JSON\",\"version\":");
        out.put_slice(itoa::Buffer::new().format(VERSION).as_bytes());
        out.put_u8(b'}');
        let header_len = out.len() - start - PREFIX_BYTES;
        assert!(header_len <= HEADER_LEN_MASK as usize, "the message ids of a batch fit into a header");
        out[start..start + 4].copy_from_slice(&(4 + header_len as u32).to_be_bytes());
        out[start + 4..start + PREFIX_BYTES].copy_from_slice(&(header_len as u32).to_be_bytes());
    }

    /// The offset message ids, joined by commas.
    fn put_ids(&self, out: &mut BytesMut) {
        let Some((first, others)) = self.physical_offsets.split_first() else { return };
        let start = out.len();
        match self.store_host.ip() {
            IpAddr::V4(ip) => put_hex(out, ip.octets()),
            IpAddr::V6(ip) => put_hex(out, ip.octets()),
        }
        put_hex(out, u32::from(self.store_host.port()).to_be_bytes());
        // All ids begin with the store host, so it is encoded once.
        let host = start..out.len();
        put_hex(out, first.to_be_bytes());
        for offset in others {
            out.put_u8(b',');
            out.extend_from_within(host.clone());
            put_hex(out, offset.to_be_bytes());
        }
    }
}

fn put_hex<const N: usize>(out: &mut BytesMut, bytes: [u8; N]) {
    let mut text = [[0; 2]; N];
    HEXUPPER.encode_mut(&bytes, text.as_flattened_mut());
    out.put_slice(text.as_flattened());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::message_id::OffsetMessageId;
    use crate::{RemotingCommand, ResponseCode, frame};

    /// Builds the equivalent generic command.
    fn command(response: &SendResponse<'_>) -> RemotingCommand {
        let mut command = RemotingCommand::response(ResponseCode::Success);
        command.opaque = response.opaque;
        let id = |offset: &u64| {
            OffsetMessageId { store_host: response.store_host, physical_offset: *offset }.text()
        };
        let ids: Vec<_> = response.physical_offsets.iter().map(id).collect();
        command.ext_fields.insert("msgId", &ids.join(","));
        command.ext_fields.insert_i64("queueId", i64::from(response.queue_id));
        command.ext_fields.insert_i64("queueOffset", response.queue_offset as i64);
        if let Some(id) = response.transaction_id {
            command.ext_fields.insert("transactionId", std::str::from_utf8(id).unwrap());
        }
        command.ext_fields.insert("MSG_REGION", response.region);
        command.ext_fields.insert_bool("TRACE_ON", response.is_traced);
        command
    }

    proptest! {
        #[test]
        fn the_fast_path_writes_the_same_bytes_as_the_generic_encoder(
            opaque: i32, offsets in prop::collection::vec(any::<u64>(), 1..5), queue_id: u32,
            queue_offset in 0..i64::MAX as u64, key in prop::option::of(".{0,40}"), region in ".{0,20}",
            is_traced: bool, is_v6: bool,
        ) {
            let host = if is_v6 { "[2001:db8::7]:10911" } else { "10.1.2.255:10911" };
            let response = SendResponse {
                opaque,
                store_host: host.parse().unwrap(),
                physical_offsets: &offsets,
                queue_id,
                queue_offset,
                transaction_id: key.as_deref().map(str::as_bytes),
                region: &region,
                is_traced,
            };
            let (mut short, mut long) = (BytesMut::new(), BytesMut::new());
            response.encode(&mut short);
            frame::encode(&command(&response), &mut long);
            prop_assert_eq!(&short, &long);
            prop_assert_eq!(frame::decode(&mut short).unwrap().unwrap(), command(&response));
        }
    }
}

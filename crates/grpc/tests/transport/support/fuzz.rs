//! The bodies of the fuzz targets `http2`, `hpack` and `protobuf`. `tests/fuzz.rs` runs them on seeds and generated input.

use std::sync::Arc;
use std::time::Duration;

use grpc::{ConnectionHandler, RequestLimits};
use peak_alloc::PeakAlloc;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::io::AsyncWriteExt;

use super::raw::*;
use super::{EchoService, serve_connections};

const BUDGET: usize = 4 << 20;
const INTERNAL: u32 = 2;
/// The longest request that [`protobuf`] makes.
const REQUEST_BYTES_MAX: usize = 512 << 10;

/// The methods that have a request, in the order in which [`protobuf`] counts them.
#[rustfmt::skip]
const METHODS: [&str; 17] = [
    "SendMessage", "AckMessage", "QueryRoute", "QueryAssignment", "ReceiveMessage", "PullMessage", "UpdateOffset",
    "GetOffset", "QueryOffset", "SyncLiteSubscription", "Telemetry", "Heartbeat", "EndTransaction", "RecallMessage",
    "ChangeInvisibleDuration", "NotifyClientTermination", "ForwardMessageToDeadLetterQueue",
];

/// Sends bytes on a new connection, and returns the server's frames. Asserts that no call panics, that a close comes
/// with a GOAWAY, and that the budget is released.
fn exchange(bytes: &[u8]) -> Vec<Frame> {
    run(async {
        let limits = RequestLimits { memory_bytes_max: BUDGET, message_bytes_max: 1 << 20 };
        let connections = ConnectionHandler::new(Arc::new(EchoService::default()), limits);
        let (server, network) = serve_connections(connections.clone());
        let mut client = RawClient::connect(&server, &network).await.handshake().await;
        // The server may close the connection, or stop reading, before the end.
        let _ = tokio::time::timeout(Duration::from_secs(1), client.writer.write_all(bytes)).await;
        let mut frames = Vec::new();
        let read = async {
            while let Some(frame) = client.try_next().await {
                assert!(connections.memory_bytes() <= BUDGET);
                assert!(frame.kind != RST_STREAM || frame.code() != INTERNAL, "a call has panicked");
                frames.push(Frame { payload: frame.payload.into_iter().take(256).collect(), ..frame });
            }
        };
        if tokio::time::timeout(Duration::from_secs(10), read).await.is_ok() {
            assert_eq!(frames.last().map(|last| last.kind), Some(GOAWAY));
        }
        drop(client);
        server.stop().await;
        assert_eq!(connections.memory_bytes(), 0);
        frames
    })
}

/// Any bytes after the preface.
pub fn http2(data: &[u8]) {
    exchange(data);
}

/// Any block of headers, twice, so that the second meets the table that the first has filled. The server does the same whether a
/// block comes in one frame or in two.
pub fn hpack(data: &[u8]) {
    let block = &data[..data.len().min(16 << 10)];
    let (first, second) = block.split_at(block.len() / 2);
    let whole = |stream| frame(HEADERS, END_HEADERS | END_STREAM, stream, block);
    let cut = |stream| {
        [frame(HEADERS, END_STREAM, stream, first), frame(CONTINUATION, END_HEADERS, stream, second)].concat()
    };
    assert_eq!(exchange(&[whole(1), whole(3)].concat()), exchange(&[cut(1), cut(3)].concat()));
}

/// A request with many entries takes no more memory than the budget allows one connection. The bytes are: the method, the number of
/// entries as a power of two, the depth, a field number for each level, and one entry. `allocator` must be the global one.
pub fn protobuf(data: &[u8], allocator: &PeakAlloc) {
    let [method, count, depth, rest @ ..] = data else { return };
    let Some((path, entry)) = rest.split_at_checked(usize::from(depth % 6)) else { return };
    let mut message = entry.repeat((1 << (count % 19)).min(REQUEST_BYTES_MAX / entry.len().max(1)));
    for number in path.iter().rev() {
        let mut outer = Vec::new();
        encode_key(u32::from(*number).max(1), WireType::LengthDelimited, &mut outer);
        encode_varint(message.len() as u64, &mut outer);
        message.splice(..0, outer);
    }
    let headers = headers(METHODS[usize::from(*method) % METHODS.len()], &[]);
    let bytes = request(1, &headers, &prefixed(false, &message));
    allocator.reset_peak_usage();
    let before = allocator.current_usage();
    exchange(&bytes);
    let taken = allocator.peak_usage() - before;
    // The network in memory, and the service that echoes, have their own copies.
    assert!(
        taken < BUDGET / 2 + 3 * bytes.len() + (1 << 20),
        "{taken} bytes for a request of {}",
        bytes.len()
    );
}

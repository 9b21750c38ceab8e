//! Bounds the memory per connection on a permissive TLS port, for stalled handshakes and for plaintext clients.
//!
//! There is only one test, because it measures the whole process.

use net::{ClientCertificates, Identity, Listener, Network, ServerTls, Stream, Tls, TlsMode};
use peak_alloc::PeakAlloc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// docs/compatibility.md promises this.
const HANDSHAKE_BYTES_MAX: usize = 128 << 10;
/// The allowed extra memory of a plaintext connection, compared with a port without TLS.
const PLAIN_OVERHEAD_BYTES_MAX: usize = 1 << 10;

fn listen(tls: Option<ServerTls>) -> Listener {
    let network = Network::Tcp.with_tls(Tls { server: tls, client: None }, Tls::default());
    network.bind("127.0.0.1:0".parse().unwrap()).unwrap()
}

async fn pair(listener: &Listener) -> (Stream, Stream) {
    let address = listener.local_addr().unwrap().to_string();
    let (dialed, accepted) = tokio::join!(Network::Tcp.connect(&address), listener.accept());
    (dialed.unwrap(), accepted.unwrap())
}

/// A ClientHello of maximum length, in 16 KiB records, without its last bytes.
fn truncated_client_hello() -> Vec<u8> {
    let message: Vec<u8> = [1, 0, 0xff, 0xff].into_iter().chain(std::iter::repeat_n(7, 0xff00)).collect();
    message
        .chunks(1 << 14)
        .flat_map(|part| [&[22, 3, 1], &(part.len() as u16).to_be_bytes()[..], part].concat())
        .collect()
}

/// The memory held by a plaintext connection after its first byte.
async fn plain_connection_memory(listener: &Listener) -> usize {
    let before = MEMORY.current_usage();
    let (dialed, accepted) = pair(listener).await;
    let ((_other_half, mut writer), (mut reader, _server_writer)) =
        (dialed.into_split(), accepted.into_split());
    writer.write_u8(0).await.unwrap();
    assert_eq!(reader.read_u8().await.unwrap(), 0);
    MEMORY.current_usage() - before
}

#[tokio::test]
async fn half_a_handshake_holds_little_and_a_plain_connection_pays_nothing_for_tls() {
    let identity = Identity::made_up().unwrap();
    let tls = ServerTls::new(TlsMode::Permissive, &identity, &ClientCertificates::NotRequested).unwrap();
    let (both, plain) = (listen(Some(tls)), listen(None));

    let client_hello = truncated_client_hello();
    for _ in 0..3 {
        let (dialed, accepted) = pair(&both).await;
        let (_other_half, mut writer) = dialed.into_split();
        MEMORY.reset_peak_usage();
        let before = MEMORY.current_usage();
        let (mut reader, _server_writer) = accepted.into_split();
        let sending = async {
            writer.write_all(&client_hello).await.unwrap();
            writer.shutdown().await.unwrap();
        };
        let (read, ()) = tokio::join!(reader.read_u8(), sending);
        assert!(read.is_err());
        let held = MEMORY.peak_usage() - before;
        assert!((client_hello.len() / 2..HANDSHAKE_BYTES_MAX).contains(&held), "{held} bytes");
    }

    // The first connections of a process create things that later ones share.
    for listener in [&both, &plain] {
        plain_connection_memory(listener).await;
    }
    let (with, without) = (plain_connection_memory(&both).await, plain_connection_memory(&plain).await);
    assert!(with < without + PLAIN_OVERHEAD_BYTES_MAX, "{with} bytes instead of {without}");
}

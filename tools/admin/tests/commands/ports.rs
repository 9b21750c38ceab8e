//! Ports for servers that a test starts more than once. The tests of `mqlocal` use this file too.

use std::net::UdpSocket;
use std::sync::Mutex;

pub use launcher::is_free;

/// Reserves a port below the ephemeral range, where any outgoing connection could take it while its server is down. It
/// is also below the ports of `mqlocal --free-ports` and the servers' defaults.
///
/// A broker also listens two ports below and one above. This process holds the UDP port with the same number, to show
/// other test processes that all four are reserved.
pub fn free_port() -> u16 {
    static TAKEN: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    let take = |port: u16| {
        let socket = UdpSocket::bind(("127.0.0.1", port)).ok()?;
        (port - 2..port + 2).all(is_free).then_some((port, socket))
    };
    let ports = (1_200..5_400).step_by(4);
    let (first, count) = (std::process::id() as usize % ports.len(), ports.len());
    let (port, socket) = ports.cycle().skip(first).take(count).find_map(take).expect("a free port");
    TAKEN.lock().unwrap().push(socket);
    port
}

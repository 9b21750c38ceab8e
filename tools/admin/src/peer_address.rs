//! Finds the member of a Raft group for a registered address, if the process there cannot be asked for its id.

use protocol::body::RaftPeerStatus;

/// Whether this is the member's address. Name servers keep a host name, but the group knows the member's `brokerIP1` only as an IP
/// address. Its Raft address usually has the name.
pub fn is_address_of(peer: &RaftPeerStatus, registered: &str) -> bool {
    let host = peer.address.rsplit_once(':').map(|(host, _)| host);
    let port = peer.broker_address.rsplit_once(':').map(|(_, port)| port);
    registered == peer.broker_address
        || host.zip(port).is_some_and(|host_and_port| registered.rsplit_once(':') == Some(host_and_port))
}

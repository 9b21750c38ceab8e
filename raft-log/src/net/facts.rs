//! Queries the peers for their [`ReplicaFacts`] (membership, role, last entry), or infers them from the handshake. They are the
//! input to the diagnosis of a Raft group that does not serve.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use raft_rules::{
    GroupView, LogEnd, MembershipStatus, PeerContact, PeerFacts, ReplicaActivity, ReplicaFacts,
};

use crate::net::handshake::{CallError, Channel, Dialer, HandshakeRefusal, Welcome};
use crate::net::query::exchange_query;
use crate::storage::members::Member;

/// The query whose response is [`ReplicaFacts`] as JSON. While the log runs, the broker handles it.
pub const FACTS_QUERY: &[u8] = b"\"Facts\"";

/// How long a peer may take for each step. A slow peer must not count as gone.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Queries all peers. `acked` maps a store id (the random id of a peer's data) to the last index that it has acknowledged.
pub(crate) async fn fetch_group_view(
    dialer: &Dialer,
    mut own: ReplicaFacts,
    members: &BTreeMap<u64, Member>,
    acked: impl Fn(u128) -> Option<u64>,
) -> GroupView {
    let mut calls = Vec::new();
    for peer in own.peers.iter().filter(|peer| peer.node != dialer.node) {
        let member = members.get(&peer.node).cloned().unwrap_or_else(|| Member::new(peer.address.clone(), 0));
        let inferred = ReplicaFacts {
            broker: own.broker.clone(),
            node: peer.node,
            peers: vec![PeerFacts { node: peer.node, address: peer.address.clone(), ..PeerFacts::default() }],
            ..ReplicaFacts::default()
        };
        calls.push(fetch_facts(dialer, acked(member.store), member, inferred));
    }
    let (responses, mut others) = (join_all(calls).await, Vec::new());
    for (peer, response) in own.peers.iter_mut().filter(|peer| peer.node != dialer.node).zip(responses) {
        if let Err(CallError::Refused(HandshakeRefusal::Superseded { generation })) = response
            && own.identity.is_retired_by(generation)
        {
            own.membership = MembershipStatus::Retired;
        }
        peer.contact = response.as_ref().map_or_else(contact, |_| PeerContact::Reachable);
        others.extend(response);
    }
    GroupView { own, others }
}

/// Queries one peer for its facts. If it reports none, completes `inferred` from its handshake.
async fn fetch_facts(
    dialer: &Dialer,
    acked: Option<u64>,
    member: Member,
    inferred: ReplicaFacts,
) -> Result<ReplicaFacts, CallError> {
    let node = inferred.node;
    let state = match dialer.connect(node, &member, Channel::Control, acked, RESPONSE_TIMEOUT).await {
        Ok((mut connection, welcome)) => {
            let response =
                tokio::time::timeout(RESPONSE_TIMEOUT, exchange_query(&mut connection, FACTS_QUERY.to_vec()))
                    .await;
            let reported = response.ok().and_then(|response| serde_json::from_slice(&response.ok()?).ok());
            return Ok(reported.unwrap_or_else(|| infer(&welcome, inferred)));
        }
        Err(CallError::Refused(HandshakeRefusal::StoreReplaced)) => MembershipStatus::Replaced,
        Err(CallError::Refused(HandshakeRefusal::CallerReplaced | HandshakeRefusal::CallerUnknown)) => {
            MembershipStatus::Undisclosed
        }
        Err(CallError::Refused(HandshakeRefusal::UnknownPeer)) => {
            // Only a peer with another group name also refuses a plain handshake.
            dialer
                .connect(node, &Member::new(member.address, 0), Channel::Handshake, None, RESPONSE_TIMEOUT)
                .await?;
            MembershipStatus::Undisclosed
        }
        Err(error) => return Err(error),
    };
    Ok(ReplicaFacts { membership: state, ..inferred })
}

fn infer(welcome: &Welcome, known: ReplicaFacts) -> ReplicaFacts {
    ReplicaFacts {
        membership: if welcome.is_formed { MembershipStatus::Member } else { MembershipStatus::Empty },
        activity: ReplicaActivity::Waits,
        last: welcome.last.map(LogEnd::from),
        may_lack_entries: !welcome.can_lead,
        ..known
    }
}

fn contact(error: &CallError) -> PeerContact {
    let setting = match error {
        CallError::Refused(HandshakeRefusal::UnknownPeer) => "brokerName or dLegerGroup",
        CallError::Refused(HandshakeRefusal::AuthFailed { .. }) => "innerClientAuthenticationCredentials",
        CallError::Refused(HandshakeRefusal::SegmentBytes { .. }) => "mappedFileSizeCommitLog",
        CallError::Refused(HandshakeRefusal::WrongNode { .. } | HandshakeRefusal::SelfConnection) => {
            "dLegerPeers"
        }
        CallError::Refused(HandshakeRefusal::Format { .. }) | CallError::Protocol { .. } => "release",
        _ => return PeerContact::Unreachable,
    };
    PeerContact::Differs(setting.to_owned())
}

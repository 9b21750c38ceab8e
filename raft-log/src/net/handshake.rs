//! The handshake on every connection: which node (the *caller*) connects to which, in which Raft group and version.
//!
//! Members identify each other by store ids, the random ids of their data, which only members learn. A caller proves membership
//! with its own id or that of the store it calls; `membership::handshake_policy` checks that. Before that, either side can
//! require that both prove the group's secret. Nothing here is encrypted.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ::net::Network;
use auth::{Challenge, HandshakeSide, HandshakeTranscript};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::net::authenticator::PeerAuthenticator;
use crate::net::connection::PeerConnection;
use crate::net::frame::FrameType;
use crate::storage::codec;
use crate::storage::entry_header::{EntryId, FORMAT_VERSION};
use crate::storage::members::Member;

/// The version of the frames. It always starts each side's first frame.
pub(crate) const PROTOCOL_VERSION: u16 = 3;

/// The longest first frame.
pub(crate) const HELLO_BYTES_MAX: usize = 4 * 1024;

/// The largest response that a caller accepts: raw bytes of the log.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The timeout per handshake step once a follower's machine has accepted the connection. A heartbeat may take as long,
/// and an earlier timeout would only make an overloaded machine repeat the work.
const BUSY_FOLLOWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Channel {
    /// Entries, or heartbeats.
    Append,
    /// Votes, transfers, snapshots, raw bytes.
    Control,
    /// Only the handshake, and the version that the called member reads.
    Handshake,
    /// Only the handshake: announces a take-over (a restart of the group from one store), which excludes earlier generations.
    Retire { generation: u64 },
    /// Like `Retire`, from a store that still checks its log; then carries repair requests.
    Repair { generation: u64 },
}

/// The caller's first frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The version of the log's entries.
    pub(crate) format: u8,
    pub(crate) segment_bytes: u64,
    pub(crate) group: String,
    pub(crate) from: u64,
    pub(crate) from_store: u128,
    pub(crate) to: u64,
    /// The store id that the caller expects; 0 for any.
    pub(crate) to_store: u128,
    pub(crate) channel: Channel,
    /// The last index that the called store acknowledged to the caller, if `to_store` is set. Otherwise any value means that the
    /// caller has data.
    pub(crate) acked: Option<u64>,
}

/// The response of a member that accepts the connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The responder's store id; 0 if the caller has not proved membership.
    pub(crate) store: u128,
    /// Whether it belongs to a group already.
    pub(crate) is_formed: bool,
    /// Whether it holds messages stored without Raft that no group has adopted yet.
    pub(crate) has_records: bool,
    /// The responder's last entry.
    pub(crate) last: Option<EntryId>,
    /// The last index that the caller's store acknowledged to it.
    pub(crate) acked: Option<u64>,
    /// Whether it is healthy enough to lead.
    pub(crate) can_lead: bool,
}

/// The response of a member that refuses the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
pub(crate) enum HandshakeRefusal {
    #[error("its log has format version {peer}, the caller's {caller}")]
    Format { caller: u8, peer: u8 },
    #[error("its segments have {peer} bytes, the caller's {caller}")]
    SegmentBytes { caller: u64, peer: u64 },
    #[error("it belongs to another group, or does not know the caller as a member of its own")]
    UnknownPeer,
    #[error("it is not node {requested}")]
    WrongNode { requested: u64 },
    #[error("its store is not the one that the caller knows")]
    StoreReplaced,
    #[error("it knows the caller by another store")]
    CallerReplaced,
    #[error("the group does not know the caller's store yet: it was absent when the group was formed")]
    CallerUnknown,
    #[error("it is the caller itself")]
    SelfConnection,
    #[error("generation {generation} has taken the group over")]
    Superseded { generation: u64 },
    #[error("it waits for the imported store")]
    AwaitsImport,
    /// `has_data` keeps replicas with a wrong password from bootstrapping a second group.
    #[error("it has a different password: give all replicas the same innerClientAuthenticationCredentials")]
    AuthFailed { has_data: bool },
}

#[derive(Debug, Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it speaks protocol version {peer_version}, this node {PROTOCOL_VERSION}")]
    Protocol { peer_version: u16 },
    #[error("the peer refused: {0}")]
    Refused(#[from] HandshakeRefusal),
    #[error("the peer failed: {0}")]
    Failed(String),
    #[error("the peer has deleted everything before {before}")]
    Deleted { before: u64 },
    #[error("unexpected response from the peer")]
    Unexpected,
    #[error("timed out")]
    TimedOut,
    #[error("the group does not know its store yet")]
    UnknownStore,
}

#[derive(Debug, Clone)]
pub(crate) struct Dialer {
    pub(crate) network: Network,
    pub(crate) group: String,
    pub(crate) node: u64,
    pub(crate) store: u128,
    pub(crate) segment_bytes: u64,
    /// Overrides the addresses in the membership.
    pub(crate) addresses: Arc<HashMap<u64, String>>,
    pub(crate) authenticator: Arc<PeerAuthenticator>,
}

impl Dialer {
    /// Connects and performs the handshake. `acked` is the last index that the member's store acknowledged to this
    /// node.
    ///
    /// The timeout applies to each round trip: TCP, TLS, hello and proof. So a distant member is reached, and an
    /// unresponsive one costs only one timeout.
    pub(crate) async fn connect(
        &self,
        to: u64,
        member: &Member,
        channel: Channel,
        acked: Option<u64>,
        timeout: Duration,
    ) -> Result<(PeerConnection, Welcome), CallError> {
        let hello = Hello {
            format: FORMAT_VERSION,
            segment_bytes: self.segment_bytes,
            group: self.group.clone(),
            from: self.node,
            from_store: self.store,
            to,
            to_store: member.store,
            channel,
            acked,
        };
        let address = self.addresses.get(&to).unwrap_or(&member.address);
        let (mut connection, peer, timeout) = self.open(address, channel, timeout).await?;
        let welcome = self.handshake(&mut connection, hello, timeout).await;
        if let Err(CallError::Refused(refusal @ HandshakeRefusal::AuthFailed { .. })) = &welcome {
            self.authenticator.report_failure(peer, &format_args!("n{to} at {address}: {refusal}"));
        }
        let welcome = welcome?;
        let is_expected = member.store == 0 || member.store == welcome.store;
        if is_expected { Ok((connection, welcome)) } else { Err(HandshakeRefusal::StoreReplaced.into()) }
    }

    /// Returns the connection, the peer's address, and the timeout for the remaining steps.
    async fn open(
        &self,
        address: &str,
        channel: Channel,
        timeout: Duration,
    ) -> Result<(PeerConnection, SocketAddr, Duration), CallError> {
        let stream = with_timeout(timeout, self.network.without_tls().connect(address)).await?;
        let timeout = if channel == Channel::Append { timeout.max(BUSY_FOLLOWER_TIMEOUT) } else { timeout };
        let stream = with_timeout(timeout, self.network.start_tls(stream)).await?;
        let peer = stream.peer();
        Ok((PeerConnection::from_stream(stream, RESPONSE_BYTES_MAX)?, peer, timeout))
    }

    /// If authentication is required, ignores even the refusals of an unauthenticated peer: some would retire this
    /// node.
    async fn handshake(
        &self,
        connection: &mut PeerConnection,
        hello: Hello,
        timeout: Duration,
    ) -> Result<Welcome, CallError> {
        let requires_auth = self.authenticator.is_required();
        let first = encode_handshake(&hello)?;
        let frame = if requires_auth { FrameType::AuthHello } else { FrameType::Hello };
        match with_timeout(timeout, connection.call(frame, &first)).await {
            Ok((FrameType::Challenge, challenge)) => {
                with_timeout(timeout, self.authenticate(connection, &first, &challenge)).await
            }
            Ok(_) if requires_auth => Err(HandshakeRefusal::AuthFailed { has_data: false }.into()),
            response => {
                let (frame, payload) = response?;
                read_welcome(frame, &payload)
            }
        }
    }

    /// Responds to a challenge, and checks the proof of the called node.
    async fn authenticate(
        &self,
        connection: &mut PeerConnection,
        hello: &[u8],
        challenge: &[u8],
    ) -> Result<Welcome, CallError> {
        let server_challenge = Challenge(challenge.try_into().map_err(|_| CallError::Unexpected)?);
        let transcript = HandshakeTranscript {
            hello,
            responder_challenge: server_challenge,
            initiator_challenge: self.authenticator.challenge(),
        };
        let proof = [
            &transcript.initiator_challenge.0[..],
            &self.authenticator.sign(HandshakeSide::Initiator, transcript),
        ]
        .concat();
        match connection.call(FrameType::Proof, &proof).await? {
            (FrameType::Proof, signature)
                if self.authenticator.verify(HandshakeSide::Responder, transcript, &signature) =>
            {
                let (frame, payload) = connection.reader.read().await?;
                read_welcome(frame, &payload)
            }
            (_, payload) => {
                let has_data =
                    matches!(decode_handshake(&payload), Ok(HandshakeRefusal::AuthFailed { has_data: true }));
                Err(HandshakeRefusal::AuthFailed { has_data }.into())
            }
        }
    }
}

fn read_welcome(frame: FrameType, payload: &[u8]) -> Result<Welcome, CallError> {
    match frame {
        FrameType::Welcome => decode_handshake(payload),
        FrameType::Refused => Err(decode_handshake::<HandshakeRefusal>(payload)?.into()),
        _ => Err(CallError::Unexpected),
    }
}

/// Reads a caller's hello, and authenticates if either side requires it. An unauthenticated caller learns only
/// `has_data`, and gets no signature.
pub(crate) async fn receive_hello(
    connection: &mut PeerConnection,
    peer: SocketAddr,
    authenticator: &PeerAuthenticator,
    has_data: bool,
) -> Result<Hello, CallError> {
    let (frame @ (FrameType::Hello | FrameType::AuthHello), first) = connection.reader.read().await? else {
        return Err(CallError::Unexpected);
    };
    let hello: Hello = match decode_handshake(&first) {
        Ok(hello) => hello,
        Err(error) => {
            // The version at the front shows the caller why it is refused.
            connection.writer.write(FrameType::Refused, &encode_handshake(&())?).await?;
            return Err(error);
        }
    };
    if frame == FrameType::Hello && !authenticator.is_required() {
        return Ok(hello);
    }
    let server_challenge = authenticator.challenge();
    let (FrameType::Proof, proof) = connection.call(FrameType::Challenge, &server_challenge.0).await? else {
        return Err(CallError::Unexpected);
    };
    let (client_challenge, signature) = proof.split_first_chunk().ok_or(CallError::Unexpected)?;
    let transcript = HandshakeTranscript {
        hello: &first,
        responder_challenge: server_challenge,
        initiator_challenge: Challenge(*client_challenge),
    };
    if !authenticator.verify(HandshakeSide::Initiator, transcript, signature) {
        let refusal = HandshakeRefusal::AuthFailed { has_data };
        authenticator
            .report_failure(peer, &format_args!("a caller that claims to be n{}: {refusal}", hello.from));
        connection.writer.write(FrameType::Refused, &encode_handshake(&refusal)?).await?;
        return Err(refusal.into());
    }
    connection
        .writer
        .write(FrameType::Proof, &authenticator.sign(HandshakeSide::Responder, transcript))
        .await?;
    Ok(hello)
}

pub(crate) async fn with_timeout<T, E: Into<CallError>>(
    timeout: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, CallError> {
    tokio::time::timeout(timeout, step).await.map_err(|_| CallError::TimedOut)?.map_err(Into::into)
}

/// Ends a handshake with the latest group (format) version that this member reads.
pub(crate) async fn announce_version(
    connection: &mut PeerConnection,
    version_max: u32,
) -> Result<(), CallError> {
    Ok(connection.writer.write(FrameType::Version, &version_max.to_be_bytes()).await?)
}

pub(crate) async fn read_version(connection: &mut PeerConnection) -> Result<u32, CallError> {
    let (FrameType::Version, payload) = connection.reader.read().await? else {
        return Err(CallError::Unexpected);
    };
    payload.first_chunk().map(|version| u32::from_be_bytes(*version)).ok_or(CallError::Unexpected)
}

/// Encodes the first frame of either side.
pub(crate) fn encode_handshake<T: Serialize>(message: &T) -> Result<Vec<u8>, CallError> {
    let body = codec::encode("handshake", message).map_err(|_| CallError::Unexpected)?;
    Ok([PROTOCOL_VERSION.to_be_bytes().as_slice(), &body].concat())
}

/// Decodes the first frame of the other side.
pub(crate) fn decode_handshake<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, CallError> {
    let (version, body) = payload.split_first_chunk::<2>().ok_or(CallError::Unexpected)?;
    match u16::from_be_bytes(*version) {
        PROTOCOL_VERSION => codec::decode("handshake", body).map_err(|_| CallError::Unexpected),
        peer_version => Err(CallError::Protocol { peer_version }),
    }
}

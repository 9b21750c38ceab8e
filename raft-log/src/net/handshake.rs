//! The first frames on every connection: which node calls which one, in which group and in which version.
//!
//! Members know each other by the identities of their stores, random numbers that only members get. A caller proves that it
//! belongs to the group by its own identity or by that of the store it calls; `membership::greeting` judges that. Before that,
//! either side can demand that both prove the group's secret. Nothing here is encrypted.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ::net::Network;
use auth::{Challenge, Side, Transcript};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::net::connection::Connection;
use crate::net::frame::FrameType;
use crate::net::proof::Proofs;
use crate::storage::codec;
use crate::storage::entry_header::{EntryId, FORMAT_VERSION};
use crate::storage::members::Member;

/// The version of the frames. It is the first thing in the first frame of each side, and its place never changes.
pub(crate) const PROTOCOL_VERSION: u16 = 3;

/// The longest first frame.
pub(crate) const HELLO_BYTES_MAX: usize = 4 * 1024;

/// The longest answer that a caller accepts: raw bytes of the log.
const ANSWER_BYTES_MAX: usize = 2 * 1024 * 1024;

/// How long a follower may take for each step of the handshake once its machine has accepted the connection. A heartbeat may take as
/// long. To give up earlier would only make an overloaded machine repeat the work.
const BUSY_FOLLOWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Channel {
    /// Entries, or heartbeats.
    Append,
    /// Votes, transfers, snapshots, raw bytes.
    Control,
    /// Only the first frames, and the version that the called member reads.
    Greeting,
    /// Only the first frames: this generation has taken the group over.
    Retire { generation: u64 },
    /// The same, from a store that still checks its log. Then raw bytes and entries, for its repair.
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
    /// The store that the caller expects; 0 for any.
    pub(crate) to_store: u128,
    pub(crate) channel: Channel,
    /// The last index that the called store acknowledged to the caller, if the caller knows which store it calls. Otherwise any
    /// value says that the caller has data.
    pub(crate) acked: Option<u64>,
}

/// The answer of a member that accepts the connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The identity of its store; 0 when the caller has not proven that it belongs to the group.
    pub(crate) store: u128,
    /// Whether it belongs to a group already.
    pub(crate) is_formed: bool,
    /// Whether it holds a classic store's records that no group has taken over yet.
    pub(crate) has_records: bool,
    /// Its last entry.
    pub(crate) last: Option<EntryId>,
    /// The last index that the caller's store acknowledged to it.
    pub(crate) acked: Option<u64>,
    /// Whether its rank is healthy.
    pub(crate) can_lead: bool,
}

/// The answer of a member that refuses the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
pub(crate) enum Refusal {
    #[error("its log has format version {theirs}, the caller's {ours}")]
    Format { ours: u8, theirs: u8 },
    #[error("its segments have {theirs} bytes, the caller's {ours}")]
    SegmentBytes { ours: u64, theirs: u64 },
    #[error("it belongs to another group, or does not know the caller as a member of its own")]
    Stranger,
    #[error("it is not node {asked}")]
    Node { asked: u64 },
    #[error("it has another store than the caller knows")]
    StoreReplaced,
    #[error("it knows the caller by another store")]
    CallerReplaced,
    #[error("the group does not know the caller's store yet: it was absent when the group was formed")]
    CallerUnknown,
    #[error("it is the caller itself")]
    Itself,
    #[error("generation {generation} has taken the group over")]
    Superseded { generation: u64 },
    #[error("it waits for the imported store")]
    AwaitsImport,
    /// `has_data` keeps replicas with a wrong password from founding a second group.
    #[error(
        "it does not prove the same password: give all replicas the same innerClientAuthenticationCredentials"
    )]
    Unproven { has_data: bool },
}

/// Why a call to a peer failed.
#[derive(Debug, Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it speaks protocol version {theirs}, this node {PROTOCOL_VERSION}")]
    Protocol { theirs: u16 },
    #[error("the peer refused: {0}")]
    Refused(#[from] Refusal),
    #[error("the peer failed: {0}")]
    Failed(String),
    #[error("the peer has deleted everything before {before}")]
    Deleted { before: u64 },
    #[error("unexpected response from the peer")]
    Unexpected,
    #[error("timed out")]
    TimedOut,
    #[error("the group does not know its store yet")]
    Unknown,
}

/// How this node calls others.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) network: Network,
    pub(crate) group: String,
    pub(crate) node: u64,
    pub(crate) store: u128,
    pub(crate) segment_bytes: u64,
    /// Where this node reaches others, if that differs from the group's addresses.
    pub(crate) addresses: Arc<HashMap<u64, String>>,
    pub(crate) proofs: Arc<Proofs>,
}

impl Caller {
    /// Connects and greets. `acked` is the last index that the member's store acknowledged to this node.
    ///
    /// The timeout holds for each round trip: TCP, TLS, the greeting and the proof. So a distant member is reached, and a silent one costs
    /// only one timeout.
    pub(crate) async fn connect(
        &self,
        to: u64,
        member: &Member,
        channel: Channel,
        acked: Option<u64>,
        timeout: Duration,
    ) -> Result<(Connection, Welcome), CallError> {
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
        let welcome = self.greet(&mut connection, hello, timeout).await;
        if let Err(CallError::Refused(refusal @ Refusal::Unproven { .. })) = &welcome {
            self.proofs.report(peer, &format_args!("n{to} at {address}: {refusal}"));
        }
        let welcome = welcome?;
        let is_expected = member.store == 0 || member.store == welcome.store;
        if is_expected { Ok((connection, welcome)) } else { Err(Refusal::StoreReplaced.into()) }
    }

    /// The connection, its peer, and the timeout of its further steps.
    async fn open(
        &self,
        address: &str,
        channel: Channel,
        timeout: Duration,
    ) -> Result<(Connection, SocketAddr, Duration), CallError> {
        let stream = within(timeout, self.network.without_tls().connect(address)).await?;
        let timeout = if channel == Channel::Append { timeout.max(BUSY_FOLLOWER_TIMEOUT) } else { timeout };
        let stream = within(timeout, self.network.start_tls(stream)).await?;
        let peer = stream.peer();
        Ok((Connection::over(stream, ANSWER_BYTES_MAX)?, peer, timeout))
    }

    /// A caller that demands a proof believes nothing of a peer that has given none: some refusals would retire this node.
    async fn greet(
        &self,
        connection: &mut Connection,
        hello: Hello,
        timeout: Duration,
    ) -> Result<Welcome, CallError> {
        let demands = self.proofs.are_demanded();
        let first = encode_first(&hello)?;
        let frame = if demands { FrameType::DemandingHello } else { FrameType::Hello };
        match within(timeout, connection.call(frame, &first)).await {
            Ok((FrameType::Challenge, challenge)) => {
                within(timeout, self.prove(connection, &first, &challenge)).await
            }
            Ok(_) if demands => Err(Refusal::Unproven { has_data: false }.into()),
            answer => read_welcome(answer?),
        }
    }

    /// Responds to a challenge, and checks the proof of the called node.
    async fn prove(
        &self,
        connection: &mut Connection,
        hello: &[u8],
        challenge: &[u8],
    ) -> Result<Welcome, CallError> {
        let of_called = Challenge(challenge.try_into().map_err(|_| CallError::Unexpected)?);
        let transcript = Transcript { hello, of_called, of_caller: self.proofs.challenge() };
        let proof = [&transcript.of_caller.0[..], &self.proofs.sign(Side::Caller, transcript)].concat();
        match connection.call(FrameType::Proof, &proof).await? {
            (FrameType::Proof, signature) if self.proofs.accepts(Side::Called, transcript, &signature) => {
                read_welcome(connection.reader.read().await?)
            }
            (_, payload) => {
                let has_data = matches!(decode_first(&payload), Ok(Refusal::Unproven { has_data: true }));
                Err(Refusal::Unproven { has_data }.into())
            }
        }
    }
}

fn read_welcome((frame, payload): (FrameType, Bytes)) -> Result<Welcome, CallError> {
    match frame {
        FrameType::Welcome => decode_first(&payload),
        FrameType::Refused => Err(decode_first::<Refusal>(&payload)?.into()),
        _ => Err(CallError::Unexpected),
    }
}

/// Reads a caller's hello, and exchanges proofs if either side demands them. `has_data` is all that a caller without one learns.
/// This node signs only for a caller that has proved itself.
pub(crate) async fn receive_hello(
    connection: &mut Connection,
    peer: SocketAddr,
    proofs: &Proofs,
    has_data: bool,
) -> Result<Hello, CallError> {
    let (frame @ (FrameType::Hello | FrameType::DemandingHello), first) = connection.reader.read().await?
    else {
        return Err(CallError::Unexpected);
    };
    let hello: Hello = match decode_first(&first) {
        Ok(hello) => hello,
        Err(error) => {
            // The version at the front shows the caller why it is refused.
            connection.writer.write(FrameType::Refused, &encode_first(&())?).await?;
            return Err(error);
        }
    };
    if frame == FrameType::Hello && !proofs.are_demanded() {
        return Ok(hello);
    }
    let of_called = proofs.challenge();
    let (FrameType::Proof, proof) = connection.call(FrameType::Challenge, &of_called.0).await? else {
        return Err(CallError::Unexpected);
    };
    let (of_caller, signature) = proof.split_first_chunk().ok_or(CallError::Unexpected)?;
    let transcript = Transcript { hello: &first, of_called, of_caller: Challenge(*of_caller) };
    if !proofs.accepts(Side::Caller, transcript, signature) {
        let refusal = Refusal::Unproven { has_data };
        proofs.report(peer, &format_args!("a caller that names itself n{}: {refusal}", hello.from));
        connection.writer.write(FrameType::Refused, &encode_first(&refusal)?).await?;
        return Err(refusal.into());
    }
    connection.writer.write(FrameType::Proof, &proofs.sign(Side::Called, transcript)).await?;
    Ok(hello)
}

/// Runs one step of a call, and fails if it takes too long.
pub(crate) async fn within<T, E: Into<CallError>>(
    timeout: Duration,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, CallError> {
    tokio::time::timeout(timeout, step).await.map_err(|_| CallError::TimedOut)?.map_err(Into::into)
}

/// Ends a greeting with the latest group version that this member reads.
pub(crate) async fn announce_version(connection: &mut Connection, version_max: u32) -> Result<(), CallError> {
    Ok(connection.writer.write(FrameType::Version, &version_max.to_be_bytes()).await?)
}

/// Reads the end of a greeting.
pub(crate) async fn announced_version(connection: &mut Connection) -> Result<u32, CallError> {
    let (FrameType::Version, payload) = connection.reader.read().await? else {
        return Err(CallError::Unexpected);
    };
    payload.first_chunk().map(|version| u32::from_be_bytes(*version)).ok_or(CallError::Unexpected)
}

/// Encodes the first frame of either side.
pub(crate) fn encode_first<T: Serialize>(message: &T) -> Result<Vec<u8>, CallError> {
    let body = codec::encode("greeting", message).map_err(|_| CallError::Unexpected)?;
    Ok([PROTOCOL_VERSION.to_be_bytes().as_slice(), &body].concat())
}

/// Decodes the first frame of the other side.
pub(crate) fn decode_first<T: serde::de::DeserializeOwned>(payload: &[u8]) -> Result<T, CallError> {
    let (version, body) = payload.split_first_chunk::<2>().ok_or(CallError::Unexpected)?;
    match u16::from_be_bytes(*version) {
        PROTOCOL_VERSION => codec::decode("greeting", body).map_err(|_| CallError::Unexpected),
        theirs => Err(CallError::Protocol { theirs }),
    }
}

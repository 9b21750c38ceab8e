//! Our extension of RocketMQ's HA protocol: challenge-response authentication of a slave.
//!
//! A slave *reports* its log end to the master. Ours sends -1 just before its first real report. A RocketMQ master uses only the
//! last report that it has read, and starts streaming. Our master sends a challenge instead of its first transfer header, reads
//! the slave's user and signature, and responds with one byte.

use std::io::{Error, ErrorKind, Result};

use auth::{Challenge, Credentials, ProofPayload};
use bytes::BytesMut;
use net::{ReadHalf, WriteHalf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{HEADER_BYTES, REPORT_BYTES};

/// The report with which a slave offers to authenticate. For RocketMQ's master, -1 means that the slave has not reported yet.
pub(super) const AUTH_OFFER: [u8; REPORT_BYTES] = [0xff; REPORT_BYTES];
/// The prefix of a challenge; no log position starts with it. Eight random bytes follow.
const CHALLENGE: [u8; 4] = [0xff; 4];

const REFUSED_MESSAGE: &str = "the master does not accept this slave's innerClientAuthenticationCredentials: set them as in the master's configuration, \
    or to a super user of the master";

#[derive(Debug, Default)]
pub(super) struct SlaveProof {
    pub(super) user: String,
    /// The text that the slave had to sign.
    pub(super) text: Vec<u8>,
    pub(super) mac: [u8; 20],
}

/// The slave's side. If the master sends no challenge, returns its first transfer header.
pub(super) async fn offer(
    reader: &mut ReadHalf,
    writer: &mut WriteHalf,
    credentials: &Credentials,
    end: u64,
) -> Result<BytesMut> {
    writer.write_all(&[AUTH_OFFER, end.to_be_bytes()].concat()).await?;
    let mut header = [0; HEADER_BYTES];
    reader.read_exact(&mut header).await.map_err(describe_eof)?;
    let Some(mut challenge) = header.strip_prefix(&CHALLENGE) else { return Ok(header[..].into()) };
    let mac = ProofPayload::Slave(Challenge(challenge.read_u64().await?.to_be_bytes())).sign(credentials);
    let user = credentials.access_key().as_bytes();
    let user_bytes = u16::try_from(user.len()).map_err(Error::other)?;
    writer.write_all(&[&mac[..], &user_bytes.to_be_bytes(), user].concat()).await?;
    match reader.read_u8().await.map_err(describe_eof)? {
        0 => Err(Error::other(REFUSED_MESSAGE)),
        _ => Ok(BytesMut::new()),
    }
}

/// The master's side, after it has read the offer. [`send_result`] follows.
pub(super) async fn challenge(
    reader: &mut ReadHalf,
    writer: &mut WriteHalf,
    challenge: Challenge<8>,
) -> Result<SlaveProof> {
    writer.write_all(&[&CHALLENGE[..], &challenge.0].concat()).await?;
    let mut mac = [0; 20];
    reader.read_exact(&mut mac).await?;
    let mut user = vec![0; reader.read_u16().await?.into()];
    reader.read_exact(&mut user).await?;
    let text = ProofPayload::Slave(challenge).to_bytes();
    Ok(SlaveProof { user: String::from_utf8_lossy(&user).into_owned(), text, mac })
}

pub(super) async fn send_result(writer: &mut WriteHalf, is_admitted: bool) -> Result<()> {
    writer.write_u8(is_admitted.into()).await
}

fn describe_eof(error: Error) -> Error {
    if error.kind() == ErrorKind::UnexpectedEof {
        Error::other("the master closed the connection")
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use net::Network;

    use super::super::frame::{TransferHeader, take_report};
    use super::*;

    #[tokio::test]
    async fn a_master_without_proof_support_reads_the_real_report_and_its_first_header_is_kept() {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (mut reader, mut writer) = Network::Tcp.connect(&address).await.unwrap().into_split();
        let (mut reports, mut transfers) = listener.accept().await.unwrap().into_split();
        let header = TransferHeader { position: 700, bytes: 3 }.encode();
        transfers.write_all(&header).await.unwrap();
        let input =
            offer(&mut reader, &mut writer, &Credentials::new("broker", "secret"), 700).await.unwrap();
        assert_eq!(input[..], header);
        let mut input = BytesMut::new();
        reports.read_buf(&mut input).await.unwrap();
        assert_eq!(take_report(&mut input), Some(700));
    }
}

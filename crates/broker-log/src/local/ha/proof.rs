//! Our addition to RocketMQ's HA protocol, with which a slave proves its password on the connection itself.
//!
//! The slave writes the report -1 together with its first real one. Masters of RocketMQ use only the last report that they
//! have read, and begin to send their log. Our master sends a challenge in the place of its first head, reads the slave's user and
//! signature, and responds with one byte.

use std::io::{Error, ErrorKind, Result};

use auth::{Challenge, Credentials, Statement};
use bytes::BytesMut;
use net::{ReadHalf, WriteHalf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{HEAD_BYTES, REPORT_BYTES};

/// The report that offers a proof. For RocketMQ's master, -1 means that the slave has not reported yet.
pub(super) const OFFER: [u8; REPORT_BYTES] = [0xff; REPORT_BYTES];
/// How a challenge begins, and no position does. Eight random bytes follow.
const CHALLENGE: [u8; 4] = [0xff; 4];

const REFUSED: &str = "the master does not accept this slave's innerClientAuthenticationCredentials: set them as in the master's file, \
    or to a super user of the master";

/// A slave's response to a challenge.
#[derive(Debug, Default)]
pub(super) struct SlaveProof {
    pub(super) user: String,
    /// The text that the slave had to sign.
    pub(super) text: Vec<u8>,
    pub(super) mac: [u8; 20],
}

/// The slave's side. Returns the head with which a master begins that wants no proof.
pub(super) async fn offer(
    reading: &mut ReadHalf,
    writing: &mut WriteHalf,
    credentials: &Credentials,
    end: u64,
) -> Result<BytesMut> {
    writing.write_all(&[OFFER, end.to_be_bytes()].concat()).await?;
    let mut head = [0; HEAD_BYTES];
    reading.read_exact(&mut head).await.map_err(name_close)?;
    let Some(mut challenge) = head.strip_prefix(&CHALLENGE) else { return Ok(head[..].into()) };
    let mac = Statement::Slave(Challenge(challenge.read_u64().await?.to_be_bytes())).sign(credentials);
    let user = credentials.access_key().as_bytes();
    let user_bytes = u16::try_from(user.len()).map_err(Error::other)?;
    writing.write_all(&[&mac[..], &user_bytes.to_be_bytes(), user].concat()).await?;
    match reading.read_u8().await.map_err(name_close)? {
        0 => Err(Error::other(REFUSED)),
        _ => Ok(BytesMut::new()),
    }
}

/// The master's side, after it has read the offer. [`conclude`] follows.
pub(super) async fn challenge(
    reading: &mut ReadHalf,
    writing: &mut WriteHalf,
    challenge: Challenge<8>,
) -> Result<SlaveProof> {
    writing.write_all(&[&CHALLENGE[..], &challenge.0].concat()).await?;
    let mut mac = [0; 20];
    reading.read_exact(&mut mac).await?;
    let mut user = vec![0; reading.read_u16().await?.into()];
    reading.read_exact(&mut user).await?;
    let text = Statement::Slave(challenge).text();
    Ok(SlaveProof { user: String::from_utf8_lossy(&user).into_owned(), text, mac })
}

/// Tells the slave whether it is served.
pub(super) async fn conclude(writing: &mut WriteHalf, is_admitted: bool) -> Result<()> {
    writing.write_u8(is_admitted.into()).await
}

fn name_close(error: Error) -> Error {
    if error.kind() == ErrorKind::UnexpectedEof {
        Error::other("the master closed the connection")
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use net::Network;

    use super::super::frame::{Head, take_report};
    use super::*;

    #[tokio::test]
    async fn a_master_that_knows_no_proof_reads_the_real_report_and_its_first_head_is_kept() {
        let listener = Network::Tcp.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (mut reading, mut writing) = Network::Tcp.connect(&address).await.unwrap().into_split();
        let (mut reports, mut transfers) = listener.accept().await.unwrap().into_split();
        let head = Head { position: 700, bytes: 3 }.encode();
        transfers.write_all(&head).await.unwrap();
        let input =
            offer(&mut reading, &mut writing, &Credentials::new("broker", "secret"), 700).await.unwrap();
        assert_eq!(input[..], head);
        let mut input = BytesMut::new();
        reports.read_buf(&mut input).await.unwrap();
        assert_eq!(take_report(&mut input), Some(700));
    }
}

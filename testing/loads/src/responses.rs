//! Reads whole responses from a connection.

use anyhow::ensure;
use bytes::BytesMut;
use protocol::{RemotingCommand, frame};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Decodes the next response. Later bytes stay in `input`.
pub(crate) async fn next_response<R: AsyncRead + Unpin>(
    reader: &mut R,
    input: &mut BytesMut,
) -> anyhow::Result<RemotingCommand> {
    loop {
        if let Some(response) = frame::decode(input)? {
            return Ok(response);
        }
        ensure!(reader.read_buf(input).await? > 0, "the broker closed the connection");
    }
}

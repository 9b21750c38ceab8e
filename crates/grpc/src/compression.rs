//! Decompresses requests. Responses are never compressed.
//!
//! Invariant: a message is charged to the budget as it expands, and never expands beyond the size limit. Source: gRPC,
//! "Compression".

use std::io::Read;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;

use crate::budget::{MemoryClass, MemoryReservation};
use crate::error::GrpcError;

/// The value of `grpc-accept-encoding`.
pub(crate) const ACCEPTED_ENCODINGS: &str = "identity,gzip";
const INITIAL_CAPACITY: usize = 4 << 10;

/// The `grpc-encoding` of a call's compressed messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Encoding {
    /// No compression.
    #[default]
    Identity,
    Gzip,
    Unknown,
}

impl Encoding {
    pub(crate) fn from_name(name: &[u8]) -> Self {
        match name {
            b"identity" => Self::Identity,
            b"gzip" => Self::Gzip,
            _ => Self::Unknown,
        }
    }
}

pub(crate) fn gunzip(
    message: &[u8],
    max: usize,
    reservation: &mut MemoryReservation,
) -> Result<Bytes, GrpcError> {
    let (mut decoder, mut plain) = (MultiGzDecoder::new(message), Vec::new());
    loop {
        // One byte beyond the limit shows that the message is too long.
        let more = plain.len().max(INITIAL_CAPACITY).min(max - plain.len() + 1);
        reservation.try_grow(more, MemoryClass::Bulk)?;
        plain.reserve_exact(more);
        let read = decoder.by_ref().take(more as u64).read_to_end(&mut plain);
        if read.map_err(|error| GrpcError::Malformed(format!("gzip: {error}").into()))? < more {
            return Ok(plain.into());
        }
        if plain.len() > max {
            return Err(GrpcError::DecodesTooLarge { max });
        }
    }
}

//! The only user of bincode: encodes small structures for files and frames, always with a version byte and a size
//! limit.
//!
//! Only this crate's types are encoded, so that an openraft upgrade cannot change the disk format. bincode is
//! unmaintained; `postcard` could replace it with changes to this file alone.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::LogError;
use crate::storage::entry_header::crc32c;

/// The version of every encoded structure; bytes of another version are refused.
const VERSION: u8 = 1;

/// The most bytes that a structure may claim. The system state in a snapshot is by far the largest.
const BYTES_MAX: usize = 1024 * 1024 * 1024;

const CONFIG: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<BYTES_MAX>,
> = bincode::config::standard().with_limit::<BYTES_MAX>();

pub(crate) fn encode<T: Serialize>(what: &'static str, value: &T) -> Result<Vec<u8>, LogError> {
    let mut bytes = vec![VERSION];
    let body = bincode::serde::encode_to_vec(value, CONFIG).map_err(|error| LogError::Codec {
        action: "encode",
        what,
        reason: error.to_string(),
    })?;
    bytes.extend_from_slice(&body);
    Ok(bytes)
}

/// Decodes a structure; bytes that are left over are an error.
pub(crate) fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, LogError> {
    let fail = |reason: String| LogError::Codec { action: "decode", what, reason };
    let Some((&version, body)) = bytes.split_first() else {
        return Err(fail("the input is empty".to_owned()));
    };
    if version != VERSION {
        return Err(fail(format!("it has version {version}, but this release reads {VERSION}")));
    }
    let (value, read) =
        bincode::serde::decode_from_slice(body, CONFIG).map_err(|error| fail(error.to_string()))?;
    if read != body.len() {
        return Err(fail(format!("{} trailing bytes", body.len() - read)));
    }
    Ok(value)
}

/// Encodes a structure that fills a file, followed by a checksum.
pub(crate) fn encode_file<T: Serialize>(what: &'static str, value: &T) -> Result<Vec<u8>, LogError> {
    let mut bytes = encode(what, value)?;
    let crc = crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    Ok(bytes)
}

/// Decodes a file's bytes; `None` if they are corrupt or of another version.
pub(crate) fn decode_file<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Option<T> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    if crc32c(body) == u32::from_be_bytes(*crc) { decode(what, body).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::storage::members::{Member, Members};

    #[test]
    fn members_survive_the_round_trip_and_corruption_is_an_error() {
        let node = |address: &str, store| Member::new(address.to_owned(), store);
        let nodes = BTreeMap::from([(1, node("a:1", 7)), (2, node("b:2", u128::MAX)), (3, node("c:3", 0))]);
        let members = Members { voters: vec![BTreeSet::from([1, 2]), BTreeSet::from([2, 3])], nodes };
        let bytes = encode("members", &members).unwrap();
        let decode = |bytes: &[u8]| decode::<Members>("members", bytes);
        assert_eq!(decode(&bytes).unwrap(), members);
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err());
        }
        assert!(decode(&[bytes.as_slice(), &[0]].concat()).is_err());
        assert!(decode(&[&[9], &bytes[1..]].concat()).is_err());
    }

    #[test]
    fn hostile_lengths_do_not_allocate() {
        assert!(decode::<Vec<u64>>("list", &[VERSION, 253, 255, 255, 255, 255, 255, 255, 255, 127]).is_err());
    }
}

//! The HPACK decoder for request headers. Responses need no encoder, because their headers are constants.
//!
//! Invariant: a decoding error ends the connection, because the dynamic table is then out of sync. Source: RFC 7541.

mod huffman;
mod table;

use smallvec::SmallVec;

use table::HeaderTable;

/// The default size of the dynamic table. Source: RFC 9113, 6.5.2.
const TABLE_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HpackError {
    #[error("the header block ends within a field")]
    Truncated,
    #[error("an integer in the header block is too large")]
    Number,
    #[error("invalid header table index {0}")]
    Index(usize),
    #[error("invalid Huffman code in the header block")]
    Huffman,
    #[error("the table size update to {0} bytes is too large, or not at the start of the block")]
    TableSize(usize),
}

/// A decoded string literal. Most fit without an allocation.
type StringBuffer = SmallVec<u8, 128>;

/// Decodes the headers of one connection. Most fields are table references, so the caller may cache an annotation `N`
/// with each entry instead of parsing it again.
#[derive(Debug)]
pub(crate) struct HpackDecoder<N> {
    table: HeaderTable<N>,
}

impl<N: Copy + Default> Default for HpackDecoder<N> {
    fn default() -> Self {
        Self { table: HeaderTable::new(TABLE_BYTES_MAX) }
    }
}

impl<N: Copy + Default> HpackDecoder<N> {
    /// Calls `field` with the name, value and cached annotation of each field in a block.
    pub(crate) fn decode(
        &mut self,
        block: &[u8],
        mut field: impl FnMut(&[u8], &[u8], &mut N),
    ) -> Result<(), HpackError> {
        let mut rest = block;
        let mut is_first = true;
        while let Some(first) = rest.first().copied() {
            if first & 0x80 != 0 {
                let index = decode_integer(&mut rest, 7)?;
                let (name, value, mut annotation) = self.table.get(index).ok_or(HpackError::Index(index))?;
                field(name, value, &mut annotation);
            } else if first & 0xe0 == 0x20 {
                let size = decode_integer(&mut rest, 5)?;
                if size > TABLE_BYTES_MAX || !is_first {
                    return Err(HpackError::TableSize(size));
                }
                self.table.resize(size);
                continue;
            } else {
                let is_indexed = first & 0x40 != 0;
                self.decode_literal(&mut rest, is_indexed, &mut field)?;
            }
            is_first = false;
        }
        Ok(())
    }

    /// Decodes a literal field. Its name is a literal too, or a table reference.
    fn decode_literal(
        &mut self,
        rest: &mut &[u8],
        is_indexed: bool,
        field: &mut impl FnMut(&[u8], &[u8], &mut N),
    ) -> Result<(), HpackError> {
        let index = decode_integer(rest, if is_indexed { 6 } else { 4 })?;
        let mut buffer = StringBuffer::new();
        let name = match index {
            0 => decode_string(rest, &mut buffer)?,
            _ => self.table.get(index).ok_or(HpackError::Index(index))?.0,
        };
        let mut value = StringBuffer::new();
        let value = decode_string(rest, &mut value)?;
        let mut annotation = N::default();
        field(name, value, &mut annotation);
        if is_indexed {
            // Copy the name: the insertion may evict the entry that it refers to.
            let name = StringBuffer::from(name);
            self.table.insert(&name, value, annotation);
        }
        Ok(())
    }
}

/// Decodes an integer with a prefix of `bits` bits. Source: RFC 7541, 5.1.
fn decode_integer(rest: &mut &[u8], bits: u32) -> Result<usize, HpackError> {
    let (first, mut after) = rest.split_first().ok_or(HpackError::Truncated)?;
    let max = (1_usize << bits) - 1;
    let mut number = usize::from(*first) & max;
    if number == max {
        let mut shift = 0;
        loop {
            let (byte, left) = after.split_first().ok_or(HpackError::Truncated)?;
            after = left;
            // No valid number in a block is larger than 2^28.
            if shift > 21 {
                return Err(HpackError::Number);
            }
            number += usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                break;
            }
        }
    }
    *rest = after;
    Ok(number)
}

/// Decodes a string literal, into `buffer` if it is Huffman-coded. Source: RFC 7541, 5.2.
fn decode_string<'t, 'b: 't>(
    rest: &mut &'b [u8],
    buffer: &'t mut StringBuffer,
) -> Result<&'t [u8], HpackError> {
    let is_huffman = rest.first().is_some_and(|first| first & 0x80 != 0);
    let length = decode_integer(rest, 7)?;
    let (text, after) = rest.split_at_checked(length).ok_or(HpackError::Truncated)?;
    *rest = after;
    if !is_huffman {
        return Ok(text);
    }
    let bytes = huffman::decoded_bytes_max(text.len());
    *buffer = std::iter::repeat_n(0, bytes).collect();
    huffman::decode(text, buffer)
}

#[cfg(test)]
#[path = "hpack_tests.rs"]
mod tests;

//! HPACK's static and dynamic tables.
//!
//! Invariant: the dynamic table never exceeds its limit. Source: RFC 7541, 2.3 and 4.

use std::collections::VecDeque;

/// The overhead of an entry. Source: RFC 7541, 4.1.
pub(super) const ENTRY_BYTES: usize = 32;

/// Source: RFC 7541, appendix A.
#[rustfmt::skip]
const STATIC: [(&str, &str); 61] = [
    (":authority", ""), (":method", "GET"), (":method", "POST"), (":path", "/"), (":path", "/index.html"),
    (":scheme", "http"), (":scheme", "https"), (":status", "200"), (":status", "204"), (":status", "206"),
    (":status", "304"), (":status", "400"), (":status", "404"), (":status", "500"), ("accept-charset", ""),
    ("accept-encoding", "gzip, deflate"), ("accept-language", ""), ("accept-ranges", ""), ("accept", ""),
    ("access-control-allow-origin", ""), ("age", ""), ("allow", ""), ("authorization", ""), ("cache-control", ""),
    ("content-disposition", ""), ("content-encoding", ""), ("content-language", ""), ("content-length", ""),
    ("content-location", ""), ("content-range", ""), ("content-type", ""), ("cookie", ""), ("date", ""), ("etag", ""),
    ("expect", ""), ("expires", ""), ("from", ""), ("host", ""), ("if-match", ""), ("if-modified-since", ""),
    ("if-none-match", ""), ("if-range", ""), ("if-unmodified-since", ""), ("last-modified", ""), ("link", ""),
    ("location", ""), ("max-forwards", ""), ("proxy-authenticate", ""), ("proxy-authorization", ""), ("range", ""),
    ("referer", ""), ("refresh", ""), ("retry-after", ""), ("server", ""), ("set-cookie", ""),
    ("strict-transport-security", ""), ("transfer-encoding", ""), ("user-agent", ""), ("vary", ""), ("via", ""),
    ("www-authenticate", ""),
];

/// A name, a value, and the caller's annotation.
type Field<'a, N> = (&'a [u8], &'a [u8], N);

/// Both tables, in one index space.
#[derive(Debug)]
pub(super) struct HeaderTable<N> {
    /// The entries' names and values, one after the other, the oldest first.
    bytes: Vec<u8>,
    /// The number of bytes drained from the front of `bytes`.
    removed: u64,
    /// The dynamic table, oldest entry first.
    entries: VecDeque<Entry<N>>,
    /// The table size as HPACK counts it.
    size: usize,
    size_max: usize,
}

/// An entry of the dynamic table.
#[derive(Debug, Clone, Copy)]
struct Entry<N> {
    /// The name's offset, counting drained bytes too. The value follows the name.
    at: u64,
    name: u32,
    value: u32,
    annotation: N,
}

impl<N> Entry<N> {
    fn bytes(&self) -> usize {
        self.name as usize + self.value as usize
    }
}

impl<N: Copy + Default> HeaderTable<N> {
    pub(super) fn new(size_max: usize) -> Self {
        Self { bytes: Vec::new(), removed: 0, entries: VecDeque::new(), size: 0, size_max }
    }

    /// The field at a 1-based index. Dynamic entries follow the static ones, newest first.
    pub(super) fn get(&self, index: usize) -> Option<Field<'_, N>> {
        let nth = index.checked_sub(1)?;
        if let Some((name, value)) = STATIC.get(nth) {
            return Some((name.as_bytes(), value.as_bytes(), N::default()));
        }
        let entry = self.entries.get(self.entries.len().checked_sub(nth - STATIC.len() + 1)?)?;
        let field = &self.bytes[(entry.at - self.removed) as usize..][..entry.bytes()];
        let (name, value) = field.split_at(entry.name as usize);
        Some((name, value, entry.annotation))
    }

    /// Adds a field, evicting the oldest as needed. A field larger than the table empties it.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8], annotation: N) {
        let size = name.len() + value.len() + ENTRY_BYTES;
        self.shrink_to(self.size_max.saturating_sub(size));
        if size > self.size_max {
            return;
        }
        let evicted =
            self.entries.front().map_or(self.bytes.len(), |oldest| (oldest.at - self.removed) as usize);
        if evicted > self.bytes.len() / 2 {
            self.bytes.drain(..evicted);
            self.removed += evicted as u64;
        }
        let at = self.removed + self.bytes.len() as u64;
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);
        // The table is smaller than 4 GiB.
        self.entries.push_back(Entry { at, name: name.len() as u32, value: value.len() as u32, annotation });
        self.size += size;
    }

    pub(super) fn resize(&mut self, size_max: usize) {
        self.size_max = size_max;
        self.shrink_to(size_max);
    }

    fn shrink_to(&mut self, size: usize) {
        while self.size > size
            && let Some(oldest) = self.entries.pop_front()
        {
            self.size -= oldest.bytes() + ENTRY_BYTES;
        }
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_fields_evict_the_oldest() {
        let mut table = HeaderTable::new(3 * (ENTRY_BYTES + 2));
        for nth in b'a'..=b'z' {
            table.insert(&[nth], &[nth], nth);
        }
        assert_eq!(table.get(62), Some((&b"z"[..], &b"z"[..], b'z')));
        assert_eq!(table.get(64), Some((&b"x"[..], &b"x"[..], b'x')));
        assert_eq!((table.get(65), table.get(0)), (None, None));
        assert_eq!(table.get(61), Some((&b"www-authenticate"[..], &b""[..], 0)));
        assert!(table.bytes.len() <= 16, "{}", table.bytes.len());
        table.insert(&[0; 200], b"", 1);
        assert_eq!((table.get(62), table.size()), (None, 0));
    }
}

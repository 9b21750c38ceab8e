//! The two tables of HPACK: one that never changes, and one that the client fills.
//!
//! Always true: the client's table is never larger than its limit. Source: RFC 7541, 2.3 and 4.

use std::collections::VecDeque;

/// What an entry counts beside its bytes. Source: RFC 7541, 4.1.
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

/// A name, a value, and what the reader has noted about them.
type Field<'a, N> = (&'a [u8], &'a [u8], N);

/// Both tables, behind one index.
#[derive(Debug)]
pub(super) struct HeaderTable<N> {
    /// The entries' names and values, one after the other, the oldest first.
    bytes: Vec<u8>,
    /// How many bytes were removed before these.
    removed: u64,
    /// The oldest first.
    entries: VecDeque<Entry<N>>,
    /// The size that the entries count.
    size: usize,
    size_max: usize,
}

/// A field of the client.
#[derive(Debug, Clone, Copy)]
struct Entry<N> {
    /// Where its name begins, among all bytes that ever were in the table. The value follows the name.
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

    /// The field with this index, from 1; those of the client follow the constant ones, the newest first.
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

    /// Adds a field, and removes the oldest ones that it leaves no room for. One that is larger than the table empties it.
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

    /// Changes the limit.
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

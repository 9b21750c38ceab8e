//! A single-pass scanner for JSON headers. It returns the byte ranges of strings, which it unescapes in place.
//!
//! The bytes are valid UTF-8 before and after. Unused values, including nested ones, are skipped without recursion.
//!
//! The steps that run for every member are always inlined. A call returns its `Result` through memory, and reading that back
//! stalls the CPU for longer than it takes to scan a short member.

use crate::byte_search::find_any;
use crate::error::FrameError;

/// Start and length.
pub(super) type ByteRange = (usize, usize);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScannedValue {
    /// A string, without its quotes and unescaped.
    Text(ByteRange),
    /// A number, `true` or `false`, as written.
    Unquoted(ByteRange),
    /// `null`.
    Null,
    /// An object or array, skipped.
    Nested,
}

pub(super) struct JsonScanner<'a> {
    bytes: &'a mut [u8],
    at: usize,
    /// Whether no member of the current object has been read yet.
    first: bool,
}

impl<'a> JsonScanner<'a> {
    pub(super) fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, at: 0, first: true }
    }

    /// The position, for errors.
    pub(super) fn at(&self) -> usize {
        self.at
    }

    pub(super) fn slice(&self, (start, len): ByteRange) -> &[u8] {
        &self.bytes[start..start + len]
    }

    pub(super) fn open_object(&mut self) -> Result<(), FrameError> {
        if self.try_open_object()? { Ok(()) } else { Err(self.error()) }
    }

    pub(super) fn try_open_object(&mut self) -> Result<bool, FrameError> {
        let opens = self.peek()? == b'{';
        if opens {
            self.at += 1;
            self.first = true;
        }
        Ok(opens)
    }

    /// Consumes the next key and its colon; `None` at the end of the object.
    #[inline(always)]
    pub(super) fn key(&mut self) -> Result<Option<ByteRange>, FrameError> {
        let mut next = self.peek()?;
        if next == b'}' {
            self.at += 1;
            // The enclosing object has at least this member.
            self.first = false;
            return Ok(None);
        }
        if !std::mem::take(&mut self.first) {
            if next != b',' {
                return Err(self.error());
            }
            self.at += 1;
            next = self.peek()?;
        }
        if next != b'"' {
            return Err(self.error());
        }
        // Fast path: nearly all field names of a send request have one letter.
        if let [b'"', b'a'..=b'z', b'"', b':', ..] = self.bytes[self.at..] {
            let key = (self.at + 1, 1);
            self.at += 4;
            return Ok(Some(key));
        }
        let key = self.text()?;
        if self.peek()? != b':' {
            return Err(self.error());
        }
        self.at += 1;
        Ok(Some(key))
    }

    #[inline(always)]
    pub(super) fn value(&mut self) -> Result<ScannedValue, FrameError> {
        let value = match self.peek()? {
            b'"' => ScannedValue::Text(self.text()?),
            b'{' | b'[' => {
                self.skip_nested()?;
                ScannedValue::Nested
            }
            b'-' | b'+' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => {
                let bare = self.bare();
                if self.slice(bare) == b"null" { ScannedValue::Null } else { ScannedValue::Unquoted(bare) }
            }
            _ => return Err(self.error()),
        };
        Ok(value)
    }

    /// Nothing but white space may follow the header object.
    pub(super) fn end(&mut self) -> Result<(), FrameError> {
        self.skip_whitespace();
        if self.at == self.bytes.len() { Ok(()) } else { Err(self.error()) }
    }

    fn bare(&mut self) -> ByteRange {
        let start = self.at;
        while let Some(b'-' | b'+' | b'.' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z') = self.bytes.get(self.at)
        {
            self.at += 1;
        }
        (start, self.at - start)
    }

    /// Reads a string whose opening quote is next.
    #[inline(always)]
    fn text(&mut self) -> Result<ByteRange, FrameError> {
        let start = self.at + 1;
        let end = self.text_end(start)?;
        if self.bytes[end] == b'\\' {
            let end = self.unescape(end)?;
            return Ok((start, end - start));
        }
        self.at = end + 1;
        Ok((start, end - start))
    }

    /// Unescapes the rest of a string in place, starting at the backslash at `first`, and returns the string's new end. `write`
    /// never overtakes `read`.
    #[inline(never)]
    fn unescape(&mut self, first: usize) -> Result<usize, FrameError> {
        let (mut read, mut write) = (first, first);
        loop {
            if self.bytes[read] == b'"' {
                self.at = read + 1;
                return Ok(write);
            }
            let (character, len) = self.escape(read)?;
            write += character.encode_utf8(&mut self.bytes[write..read + len]).len();
            read += len;
            let end = self.text_end(read)?;
            self.bytes.copy_within(read..end, write);
            write += end - read;
            read = end;
        }
    }

    /// Where the next quote or backslash is.
    #[inline(always)]
    fn text_end(&self, from: usize) -> Result<usize, FrameError> {
        let end = find_any(self.bytes.get(from..).unwrap_or_default(), *b"\"\\");
        end.map(|end| from + end).ok_or(FrameError::Json { at: self.bytes.len() })
    }

    /// The character of the escape at `at`, and how many bytes the escape has.
    fn escape(&self, at: usize) -> Result<(char, usize), FrameError> {
        // Fast path for the property separators, by far the most frequent escapes.
        if let [b'\\', b'u', b'0', b'0', b'0', digit @ b'1'..=b'2', ..] = self.bytes[at..] {
            return Ok((char::from(digit - b'0'), 6));
        }
        let error = FrameError::Json { at };
        let simple = match self.bytes.get(at + 1).ok_or_else(|| error.clone())? {
            b'"' => '"',
            b'\'' => '\'',
            b'\\' => '\\',
            b'/' => '/',
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => return self.unicode_escape(at).ok_or(error),
            _ => return Err(error),
        };
        Ok((simple, 2))
    }

    fn unicode_escape(&self, at: usize) -> Option<(char, usize)> {
        let unit = self.hex4(at + 2)?;
        if let Some(character) = char::from_u32(unit) {
            return Some((character, 6));
        }
        let is_pair = unit < 0xDC00 && self.bytes.get(at + 6..at + 8) == Some(b"\\u");
        if let Some(low) = is_pair.then(|| self.hex4(at + 8)).flatten()
            && (0xDC00..0xE000).contains(&low)
        {
            let pair = 0x10000 + ((unit - 0xD800) << 10) + (low - 0xDC00);
            return char::from_u32(pair).map(|character| (character, 12));
        }
        // A lone surrogate, which Java can hold but not write, becomes the replacement character.
        Some((char::REPLACEMENT_CHARACTER, 6))
    }

    fn hex4(&self, at: usize) -> Option<u32> {
        let digits = self.bytes.get(at..at + 4)?;
        digits.iter().try_fold(0, |value, digit| Some(value << 4 | (*digit as char).to_digit(16)?))
    }

    /// Counts brackets outside of strings.
    #[cold]
    fn skip_nested(&mut self) -> Result<(), FrameError> {
        let mut depth = 0usize;
        loop {
            match self.bytes.get(self.at) {
                Some(b'"') => {
                    self.text()?;
                    continue;
                }
                Some(b'{' | b'[') => depth += 1,
                Some(b'}' | b']') => depth -= 1,
                Some(_) => {}
                None => return Err(self.error()),
            }
            self.at += 1;
            if depth == 0 {
                return Ok(());
            }
        }
    }

    #[inline(always)]
    fn peek(&mut self) -> Result<u8, FrameError> {
        // Most headers have no white space at all.
        match self.bytes.get(self.at) {
            Some(next) if *next > b' ' => Ok(*next),
            _ => self.peek_after_whitespace().ok_or(FrameError::Json { at: self.at }),
        }
    }

    #[cold]
    fn peek_after_whitespace(&mut self) -> Option<u8> {
        self.skip_whitespace();
        self.bytes.get(self.at).copied()
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\n' | b'\r' | b'\t') = self.bytes.get(self.at) {
            self.at += 1;
        }
    }

    #[cold]
    fn error(&self) -> FrameError {
        FrameError::Json { at: self.at }
    }
}

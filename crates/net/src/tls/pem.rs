//! Texts in PEM form, as people and their tools have them.
//!
//! Notes may stand around the sections, in any code page; lines may end as on any system; an editor may have saved the file in
//! UTF-16 or put a byte order mark in front. What counts is what stands between a `-----BEGIN …-----` and its `-----END …-----`.

use std::borrow::Cow;

use data_encoding::BASE64;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// One section. It is decoded when its bytes are read, so that a damaged one does not hide the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Section<'a> {
    /// What it holds, such as `RSA PRIVATE KEY`.
    pub(super) label: &'a str,
    /// What stands between the marks; `None` when the second is missing.
    inner: Option<&'a str>,
}

/// The text of a file.
pub(super) fn text(bytes: &[u8]) -> Cow<'_, str> {
    let utf16 = |read: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.chunks_exact(2).map(|unit| read([unit[0], unit[1]])).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match bytes {
        [0xFF, 0xFE, ..] => utf16(u16::from_le_bytes),
        [0xFE, 0xFF, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes),
    }
}

/// The sections of a text, in its order.
pub(super) fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let after_begin = &rest[rest.find(BEGIN)? + BEGIN.len()..];
        let line = after_begin.lines().next().unwrap_or_default();
        let (label, inside) = match line.find(DASHES) {
            Some(at) => (&line[..at], &after_begin[at + DASHES.len()..]),
            // The line is cut off, or damaged.
            None => (line.trim_end_matches(['-', ' ']), ""),
        };
        let end = inside.find(&format!("-----END {label}-----"));
        rest = end.map_or(after_begin, |end| &inside[end..]);
        Some(Section { label, inner: end.map(|end| &inside[..end]) })
    })
}

impl<'a> Section<'a> {
    /// A line such as `DEK-Info: AES-256-CBC,…` in front of the content. Source: RFC 1421, 4.4.
    pub(super) fn header(&self, name: &str) -> Option<&'a str> {
        let headers = self.inner?.lines().filter_map(|line| line.split_once(':'));
        headers
            .map(|(known, value)| (known.trim(), value.trim()))
            .find(|(known, _)| *known == name)
            .map(|(_, value)| value)
    }

    /// What it holds, or what is wrong with it, in words that fit behind a colon.
    pub(super) fn bytes(&self) -> Result<Vec<u8>, String> {
        let inner =
            self.inner.ok_or_else(|| format!("the text ends before \"-----END {}-----\"", self.label))?;
        let content = inner.lines().filter(|line| !line.contains(':'));
        let content: String = content.flat_map(str::chars).filter(|letter| !letter.is_whitespace()).collect();
        BASE64
            .decode(content.as_bytes())
            .map_err(|error| format!("the text between BEGIN and END is not base64: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "-----BEGIN EC PRIVATE KEY-----\nAAEC\nAwQ=\n-----END EC PRIVATE KEY-----\n";

    fn read(bytes: &[u8]) -> Vec<(String, Result<Vec<u8>, String>)> {
        sections(&text(bytes)).map(|section| (section.label.to_owned(), section.bytes())).collect()
    }

    #[test]
    fn a_section_is_the_same_however_its_file_was_saved() {
        let expected = vec![("EC PRIVATE KEY".to_owned(), Ok(vec![0, 1, 2, 3, 4]))];
        let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("\u{feff}{KEY}").encode_utf16().flat_map(bytes).collect()
        };
        let files: [Vec<u8>; 10] = [
            KEY.into(),
            KEY.trim_end().into(),
            KEY.replace('\n', "\r\n").into(),
            KEY.replace('\n', " \n\n").into(),
            KEY.replace("AAEC\nAwQ=", "AAECAwQ=").replace('\n', " ").into(),
            format!("\u{feff}{KEY}").into(),
            // `openssl pkcs12` writes names in front, here in Latin 1.
            [b"Bag Attributes\n    friendlyName: M\xFCller\n".as_slice(), KEY.as_bytes()].concat(),
            format!("    {}", KEY.replace('\n', "\n    ")).into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for file in files {
            assert_eq!(read(&file), expected, "{:?}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn headers_do_not_belong_to_the_content() {
        let text = KEY.replace("AAEC", "Proc-Type: 4,ENCRYPTED\r\nDEK-Info: DES-CBC,00FF\r\n\r\nAAEC");
        let section = sections(&text).next().unwrap();
        assert_eq!(section.header("DEK-Info"), Some("DES-CBC,00FF"));
        assert_eq!(section.header("Other"), None);
        assert_eq!(section.bytes(), Ok(vec![0, 1, 2, 3, 4]));
    }

    #[test]
    fn a_damaged_section_says_what_is_wrong_and_hides_no_other() {
        let damaged = KEY.replace("AAEC", "A?EC");
        let cut = &KEY[..KEY.len() - 10];
        let all = read(format!("{damaged}{KEY}{cut}").as_bytes());
        let words: Vec<&str> =
            all.iter().map(|(_, read)| read.as_ref().map_or_else(|error| &**error, |_| "")).collect();
        assert!(words[0].contains("is not base64") && words[1].is_empty(), "{words:?}");
        assert_eq!(words[2..], ["the text ends before \"-----END EC PRIVATE KEY-----\""]);
        for odd in ["-----BEGIN ", "-----BEGIN EC PRIVATE KEY--", "-----BEGIN \u{fc}\n-----END \u{fc}"] {
            assert!(read(odd.as_bytes())[0].1.is_err(), "{odd}");
        }
    }
}

//! Parses and validates the headers of one request.
//!
//! `:authority` may be anything, because the server does not use it. Clients on gRPC's C core join all their addresses
//! in it: `10.0.0.1:8081,10.0.0.2:8081`.

use crate::call::{CallContext, RetainedHeader, has_any};
use crate::compression::Encoding;
use crate::http2::HEADER_BYTES_MAX;
use crate::methods::{Method, SERVICE};

/// What each field adds to the size of the headers, besides its name and value. Source: RFC 9113, 6.5.2.
const FIELD_OVERHEAD_BYTES: usize = 32;

/// The bits of the pseudo-headers in `RequestHead::pseudo`. Source: RFC 9113, 8.3.1.
const METHOD: u8 = 1;
const SCHEME: u8 = 2;
const PATH: u8 = 4;
const AUTHORITY: u8 = 8;

#[derive(Debug, Default)]
pub(crate) struct RequestHead {
    pub(crate) call: CallContext,
    pub(crate) method: Method,
    /// The size of all headers.
    bytes: usize,
    /// The length of the body, if the client names it.
    pub(crate) content_length: Option<u64>,
    is_post: bool,
    is_grpc: bool,
    is_malformed: bool,
    has_regular_header: bool,
    pseudo: u8,
}

/// The classification of a header field, cached in the HPACK table.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HeaderField {
    Method {
        is_post: bool,
    },
    Scheme,
    Path,
    Authority,
    ContentType {
        is_grpc: bool,
    },
    ContentLength,
    Encoding(Encoding),
    /// A header that a [`CallContext`] retains.
    Retained(RetainedHeader),
    Unused,
    Malformed,
}

impl HeaderField {
    fn classify(name: &[u8], value: &[u8]) -> Self {
        if has_any(value, |byte| matches!(byte, 0 | b'\r' | b'\n')) {
            return Self::Malformed;
        }
        let is_invalid = |byte: u8| !matches!(byte, b'!'..=b'~') | byte.is_ascii_uppercase() | (byte == b':');
        match name {
            b":method" => Self::Method { is_post: value == b"POST" },
            b":scheme" => Self::Scheme,
            b":path" if !value.is_empty() => Self::Path,
            b":authority" => Self::Authority,
            b"content-type" => Self::ContentType { is_grpc: value.starts_with(b"application/grpc") },
            b"content-length" => Self::ContentLength,
            b"grpc-encoding" => Self::Encoding(Encoding::from_name(value)),
            b"te" if value == b"trailers" => Self::Unused,
            // Source: RFC 9113, 8.2.2.
            b"" | b"te" | b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding"
            | b"upgrade" => Self::Malformed,
            _ if has_any(name, is_invalid) => Self::Malformed,
            _ => RetainedHeader::from_field(name, value).map_or(Self::Unused, Self::Retained),
        }
    }
}

impl RequestHead {
    /// Adds a field, and caches its classification in `cached`. Fields beyond the size limit are ignored: with HPACK,
    /// one byte can expand to a long field.
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8], cached: &mut Option<HeaderField>) {
        self.bytes += name.len() + value.len() + FIELD_OVERHEAD_BYTES;
        if self.is_too_large() {
            return;
        }
        match *cached.get_or_insert_with(|| HeaderField::classify(name, value)) {
            HeaderField::Method { is_post } => {
                self.is_post = is_post;
                return self.add_pseudo(METHOD);
            }
            HeaderField::Scheme => return self.add_pseudo(SCHEME),
            HeaderField::Path => {
                self.method = Method::from_path(value);
                if let Some(name) = value.strip_prefix(SERVICE) {
                    self.call.add(RetainedHeader::METHOD, name);
                }
                return self.add_pseudo(PATH);
            }
            HeaderField::Authority => return self.add_pseudo(AUTHORITY),
            HeaderField::ContentType { is_grpc } => self.is_grpc = is_grpc,
            HeaderField::ContentLength => {
                self.content_length = std::str::from_utf8(value).ok().and_then(|length| length.parse().ok());
                self.is_malformed |= self.content_length.is_none();
            }
            HeaderField::Encoding(encoding) => self.call.encoding = encoding,
            HeaderField::Retained(retained) => self.call.add(retained, value),
            HeaderField::Unused => {}
            HeaderField::Malformed => self.is_malformed = true,
        }
        self.has_regular_header = true;
    }

    fn add_pseudo(&mut self, field: u8) {
        self.is_malformed |= self.pseudo & field != 0 || self.has_regular_header;
        self.pseudo |= field;
    }

    /// Whether the headers are longer than the server's limit.
    pub(crate) fn is_too_large(&self) -> bool {
        self.bytes > HEADER_BYTES_MAX
    }

    pub(crate) fn is_request(&self) -> bool {
        !self.is_malformed && self.pseudo | AUTHORITY == METHOD | SCHEME | PATH | AUTHORITY
    }

    /// Whether these are valid trailers.
    pub(crate) fn is_trailers(&self) -> bool {
        !self.is_malformed && self.pseudo == 0
    }

    pub(crate) fn is_grpc_call(&self) -> bool {
        self.is_post && self.is_grpc
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(fields: &[(&str, &str)]) -> RequestHead {
        let mut head = RequestHead::default();
        fields.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes(), &mut None));
        head
    }

    #[test]
    fn a_request_has_each_pseudo_header_once_and_before_the_others() {
        let first = [(":method", "POST"), (":scheme", "http"), (":path", "/a/b")];
        let with = |more: &[(&str, &str)]| head(&[&first[..], more].concat());
        assert!(
            with(&[(":authority", "a:1,b:2"), ("te", "trailers"), ("x-mq-client-id", "me")]).is_request()
        );
        assert!(!head(&first[1..]).is_request());
        for invalid in [
            (":path", "/"),
            (":status", "200"),
            ("X-Upper", "1"),
            ("a b", "1"),
            ("", "1"),
            ("te", "gzip"),
            ("connection", "close"),
            ("a", "1\r\nb: 2"),
            ("content-length", "-1"),
        ] {
            assert!(!with(&[invalid]).is_request(), "{invalid:?}");
        }
        assert!(!with(&[("a", "1"), (":authority", "b")]).is_request());
        assert!(head(&[("a", "1")]).is_trailers() && !with(&[]).is_trailers());
    }
}

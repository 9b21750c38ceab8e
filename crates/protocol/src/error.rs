//! Errors in data from a peer or a file. Internal bugs are assertions instead. Callers choose the response code by
//! variant, never by message.

use thiserror::Error;

/// A frame that cannot be understood: the connection that sent it is closed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The length field is below four or exceeds the frame limit.
    #[error("frame claims {claimed} bytes, between 4 and {max} are allowed")]
    Length {
        /// The length word as sent.
        claimed: i64,
        /// The largest length word that is accepted.
        max: usize,
    },
    /// The header does not fit into its frame.
    #[error("header claims {claimed} bytes, the frame has {left} left")]
    HeaderLength {
        /// The header length as sent.
        claimed: usize,
        /// The frame's bytes after its 8-byte prefix.
        left: usize,
    },
    /// The serialize type byte is unknown.
    #[error("serialize type {0} is unknown")]
    SerializeType(u8),
    /// The JSON header is not a JSON object of the expected shape.
    #[error("JSON header is malformed at byte {at}")]
    Json {
        /// Position in the header.
        at: usize,
    },
    /// The binary header ends early or contradicts its own lengths.
    #[error("binary header is malformed at byte {at}")]
    Binary {
        /// Position in the header.
        at: usize,
    },
    /// More ext fields than any client sends.
    #[error("header has more than {max} ext fields")]
    ExtFieldsTooMany {
        /// The limit.
        max: usize,
    },
}

/// A custom header whose ext fields are missing or have the wrong form.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum HeaderError {
    /// A mandatory field is absent.
    #[error("the custom header field <{field}> is null")]
    Missing {
        /// The field's name on the wire.
        field: &'static str,
    },
    /// A field's value cannot be parsed as its type.
    #[error("the custom header field <{field}> has the value {value:?}, expected {expected}")]
    Invalid {
        /// The field's name on the wire.
        field: &'static str,
        /// The value as sent, cut to a readable length.
        value: String,
        /// What the field's type is.
        expected: &'static str,
    },
}

/// A malformed stored message, batch or message id.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The record is truncated.
    #[error("record claims {claimed} bytes, but only {left} remain")]
    Torn {
        /// The record's own length.
        claimed: u32,
        /// The bytes available.
        left: usize,
    },
    /// The magic is neither V1 nor V2.
    #[error("record magic {magic:#010x} is neither V1 nor V2")]
    Magic {
        /// The word found.
        magic: u32,
    },
    /// An inner length does not add up with the record's length.
    #[error("record of {len} bytes: {part} claims {claimed} bytes")]
    Part {
        /// The record's length.
        len: usize,
        /// Which field.
        part: &'static str,
        /// The field's length as stored.
        claimed: i64,
    },
    /// The parts of the record add up to something other than its length.
    #[error("record of {len} bytes: its fields add up to {parts} bytes")]
    Sum {
        /// The record's length.
        len: usize,
        /// Where its parts end.
        parts: usize,
    },
    /// The body's checksum differs from the stored one.
    #[error("body crc is {actual:#010x}, the record says {stored:#010x}")]
    Crc {
        /// The checksum in the record.
        stored: u32,
        /// The checksum of the body.
        actual: u32,
    },
    /// The topic or the properties are not UTF-8.
    #[error("{part} is not UTF-8")]
    Text {
        /// Which field.
        part: &'static str,
    },
    /// The topic does not fit its length field.
    #[error("topic has {len} bytes, the limit is {max}")]
    TopicLength {
        /// The topic's length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The properties do not fit their 16-bit length.
    #[error("properties have {len} bytes, the limit is {max}")]
    PropertiesLength {
        /// The length of the properties.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The body is larger than any frame.
    #[error("body has {len} bytes, the limit is {max}")]
    BodyLength {
        /// The body's length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// An id has the wrong length or is not hexadecimal.
    #[error("message id {0:?} is malformed")]
    Id(String),
    /// The compression type in the system flag is unsupported.
    #[error("compression type {0} is not supported")]
    Compression(u8),
    /// The compressed body cannot be expanded, or grows past the limit.
    #[error("compressed body of {len} bytes is corrupt, or expands to more than {max} bytes")]
    Inflate {
        /// Compressed length.
        len: usize,
        /// The limit of the expanded body.
        max: usize,
    },
}

/// A body that is not JSON, even in fastjson's dialect, or has the wrong shape.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BodyError {
    /// The text cannot be read as JSON.
    #[error("malformed JSON at byte {at}")]
    Syntax {
        /// Position in the text.
        at: usize,
    },
    /// Nested deeper than anything a client sends.
    #[error("JSON is nested deeper than {max}")]
    TooDeep {
        /// The limit.
        max: usize,
    },
    /// More values than anything a client sends.
    #[error("JSON holds more than {max} values")]
    TooLarge {
        /// The limit.
        max: usize,
    },
    /// A value has a type or text that the member cannot take.
    #[error("JSON member {member} is not {expected}")]
    Member {
        /// The member's name.
        member: &'static str,
        /// What it should be.
        expected: &'static str,
    },
    /// The compressed register body is truncated or inconsistent.
    #[error("compressed register body is malformed: {part}")]
    Register {
        /// Which part.
        part: &'static str,
    },
    /// A compressed body expands past the limit or is not a zlib stream.
    #[error("compressed body is corrupt, or expands to more than {max} bytes")]
    Inflate {
        /// The limit.
        max: usize,
    },
}

impl BodyError {
    /// A value of the wrong type whose member is not known yet.
    pub(crate) fn expected(expected: &'static str) -> Self {
        Self::Member { member: "", expected }
    }

    /// Names the JSON member `name` in the error, unless it already names an inner one.
    pub(crate) fn of_member(self, name: &'static str) -> Self {
        match self {
            Self::Member { member: "", expected } => Self::Member { member: name, expected },
            other => other,
        }
    }
}

/// An unknown request or response code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("code {0} is unknown")]
pub struct UnknownCode(pub i32);

/// A topic, group or subscription text that RocketMQ's rules refuse.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NameError {
    /// The name is empty or blank.
    #[error("the specified {what} is blank")]
    Blank {
        /// "topic" or "group".
        what: &'static str,
    },
    /// The name is too long.
    #[error("The specified {what} is longer than {what} max length {max}: it has {len}")]
    Length {
        /// "topic" or "group".
        what: &'static str,
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// The name has a character outside `^[%|a-zA-Z0-9_-]+$`.
    #[error("The specified {what} contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$")]
    Characters {
        /// "topic" or "group".
        what: &'static str,
    },
    /// The name of a light queue is not valid.
    #[error(
        "invalid light queue {0:?}: expected %LMQ% and a name without commas and control characters, at most 255 bytes in all"
    )]
    LightQueue(String),
    /// The name of a lite topic is not valid.
    #[error("invalid lite topic {0:?}: expected 1 to 64 of the characters a-z, A-Z, 0-9, _ and -")]
    LiteTopic(String),
    /// A property contains a separator, which would inject another property.
    #[error("invalid property {0:?}: a name must not contain U+0001 or U+0002, and a value not U+0002")]
    Property(String),
    /// A subscription expression without any tag.
    #[error("the subscription expression {0:?} has no tag")]
    Subscription(String),
}

//! The wire and storage formats: frames, commands, headers, bodies, messages. The crate does no I/O and reads no clock.
//!
//! Invariants:
//! - No input makes this crate panic, or allocate more than a small multiple of its size.
//! - Output matches RocketMQ 5.3.3 (golden files in `tests/golden`).
//! - Everything that RocketMQ clients since 3.x are known to write is accepted.

mod allocation;
pub mod body;
pub mod broker_name;
mod byte_search;
pub mod code;
pub mod command;
pub mod controller;
mod decimal;
pub mod error;
pub mod ext_fields;
pub mod frame;
pub mod header;
pub mod json;
pub mod language;
pub mod light_queue;
pub mod message;
pub mod message_group;
pub mod message_id;
pub mod name_servers;
pub mod perm;
pub mod properties;
mod recall_handle;
mod secret;
pub mod sys_flag;
pub mod tags;
mod text;
pub mod topic;
pub mod trireme_fields;
pub mod version;

pub use allocation::average_share;
pub use bytes::{Bytes, BytesMut};
pub use code::{RequestCode, ResponseCode};
pub use command::{FLAG_ONEWAY, FLAG_RESPONSE, Header, RemotingCommand, VERSION};
pub use error::{BodyError, FrameError, HeaderError, MessageError, NameError, UnknownCode};
pub use ext_fields::ExtFields;
pub use language::{LanguageCode, SerializeType};
pub use recall_handle::RecallHandle;
pub use secret::Secret;
pub use text::Text;

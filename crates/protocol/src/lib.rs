//! The wire and storage formats: frames, commands, headers, bodies, messages. Pure: no tokio, no file, no clock.
//!
//! Always true here: nothing that a peer or a file sent can make this crate panic or allocate more than a small multiple of what
//! was sent; what is written is what RocketMQ 5.3.3 writes (golden bytes in `tests/golden`); what is read is what any RocketMQ client
//! since 3.x has been seen to write.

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

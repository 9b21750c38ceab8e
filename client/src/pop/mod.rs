//! POP: the broker hides each message that it hands out until the consumer acknowledges it or its invisible time is over.

mod buffer;
mod config;
mod consumer;
mod received;
mod source;

pub use config::PopConfig;
pub use consumer::PopConsumer;
pub use received::Received;

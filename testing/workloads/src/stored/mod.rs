//! Reads the files of brokers without the brokers' code.

mod log_scanner;
mod record;

pub use log_scanner::{LogContents, LogScanner, drains};
pub use record::{StoredMessage, light_records, records, split_records};

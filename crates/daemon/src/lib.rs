//! The common parts of every server process: configuration, logging, metrics endpoint, signals, owned tasks.
//!
//! Knows nothing of messages or of the protocol. Used by `namesrv`, `broker` and the programs that start them.

mod boot_log;
mod byte_size;
pub mod command;
pub mod config;
mod error;
mod fatal;
mod file_saver;
pub mod flags;
pub mod health_check;
pub mod home;
mod java_options;
mod log_limiter;
pub mod logging;
pub mod metrics;
mod metrics_server;
mod notation;
pub mod notify;
mod open_files;
pub mod output;
mod page_server;
mod platform;
mod positional;
pub mod process;
mod properties;
mod protection;
pub mod remote_hosts;
mod secret;
mod setting_words;
mod shutdown;
pub mod suggestion;
mod tasks;
pub mod tls;
mod trusted_proxies;
pub mod version;

pub use byte_size::byte_size;
pub use config::{
    BindReport, Binding, ByteCount, ConfigKey, ConfigSection, ConfigValue, Hours, KeyFlag, Millis, Seconds,
};
pub use error::{DaemonError, InvalidValue, PropertiesError};
pub use fatal::{EXIT_FATAL, fatal};
pub use file_saver::FileSaver;
pub use log_limiter::CONSOLE_AUDIT;
pub use metrics_server::MetricsServer;
pub use notation::is_single_list_item;
pub use open_files::{connection_limit, raise_open_files_limit};
pub use page_server::{PLAIN_TEXT, Page, PageRequest, PageServer};
pub use properties::{Properties, TEXT_BYTES_MAX, decode_file};
pub use protection::{AccessProtection, add_open_to_all_from_env};
pub use secret::{Secret, without_secrets};
pub use shutdown::{EXIT_THIRD_SIGNAL, Shutdown};
pub use tasks::Tasks;

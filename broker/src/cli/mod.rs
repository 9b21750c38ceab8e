//! The command lines of `mqbroker` and `mqproxy`, and the offline commands that import, restore or recover a store.

pub(crate) mod broker_command;
pub(crate) mod forced_recovery;
mod import_command;
pub(crate) mod proxy_command;
mod proxy_file;
mod rehearsal;
mod restore_backup;
pub(crate) mod restore_command;

//! The commands of `mqadmin` against real brokers.

mod accounts;
mod messages;
mod story;

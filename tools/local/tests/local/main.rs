//! `mqlocal`, and the tests that need all programs at once.

mod browser;
mod console;
mod console_clients;
mod console_findings;
mod console_messages;
mod console_users;
mod mqlocal;
mod reference;
mod servers;

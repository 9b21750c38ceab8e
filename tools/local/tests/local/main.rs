//! `mqlocal`, and the tests that need all programs at once.

mod browser;
mod console;
mod console_absent_broker;
mod console_browsing;
mod console_clients;
mod console_dead_letters;
mod console_details;
mod console_facts;
mod console_faults;
mod console_findings;
mod console_forms;
mod console_freshness;
mod console_messages;
mod console_passwords;
mod console_probe;
mod console_roles;
mod console_sessions;
mod console_users;
mod containers;
mod doctor;
mod file_modes;
mod group_address;
mod mqlocal;
#[path = "../../../admin/tests/commands/ports.rs"]
mod ports;
mod programs;
mod reference;
mod resources;
mod servers;
mod test_kit;
mod unix;
mod watchdog;

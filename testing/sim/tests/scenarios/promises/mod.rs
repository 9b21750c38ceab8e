//! The manual's guarantees that hold for every mode and protocol. Each module covers one page.

mod absent_names;
mod change_filter;
mod dead_letters;
mod full_disk;
mod guarantees;
mod master_slave;
mod message_kinds;
mod new_consumer_group;
mod overload;
mod parked_transactions;
mod reset_offsets;
mod users;

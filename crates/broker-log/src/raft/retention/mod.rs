//! What a group deletes, and when (docs/adr/0055).
//!
//! Always true: only a majority moves the start of the group's log. Behind it, a replica deletes only what a majority has stored
//! without it. A replica whose own log begins later is incomplete: it serves nothing until it has fetched the rest back.

mod backfill;
mod check;
mod decision;
mod deletion;
mod eviction;
mod position_file;

pub(super) use check::{decide_on_request, delete_on_request, keep_checking, own_report};

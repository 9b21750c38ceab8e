//! What a group deletes, and when (docs/adr/0055).
//!
//! Always true: a replica deletes only what lies before the start of the group's log, and only a majority moves that start. A replica
//! whose own log begins later is incomplete: it serves nothing until it has fetched the rest back.

mod backfill;
mod check;
mod decision;
mod deletion;

pub(super) use check::{decide_on_request, delete_on_request, keep_checking, own_report};

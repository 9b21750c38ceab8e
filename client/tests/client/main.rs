//! Tests of producers and consumers against the mock brokers of `support`, which inject faults.

mod application_faults;
mod committing;
mod consuming;
mod examples;
mod failover;
mod outcomes;
mod polling;
mod popping;
mod producing;
mod requests;
mod streams;
mod support;
mod transactions;

//! Producers and consumers against real brokers.

mod consuming;
mod producing;
mod support;

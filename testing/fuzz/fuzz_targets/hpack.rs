//! Fuzzes the gRPC server's HPACK decoding.
#![no_main]

#[path = "../../../crates/grpc/tests/transport/support/mod.rs"]
mod support;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| support::fuzz::hpack(data));

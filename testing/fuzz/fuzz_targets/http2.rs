//! Fuzzes the gRPC server with HTTP/2 frames.
#![no_main]

#[path = "../../../crates/grpc/tests/transport/support/mod.rs"]
mod support;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| support::fuzz::http2(data));

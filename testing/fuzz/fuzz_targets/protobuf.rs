//! Requests of gRPC with many entries stay within the memory budget.
#![no_main]

#[path = "../../../crates/grpc/tests/transport/support/mod.rs"]
mod support;

use libfuzzer_sys::fuzz_target;
use peak_alloc::PeakAlloc;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

fuzz_target!(|data: &[u8]| support::fuzz::protobuf(data, &ALLOCATOR));

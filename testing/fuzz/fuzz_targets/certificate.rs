//! Fuzzes certificate and key parsing, as for a half-written file.
#![no_main]

use libfuzzer_sys::fuzz_target;
use net::{Identity, TrustedCertificates};

fuzz_target!(|data: &[u8]| {
    let _ = TrustedCertificates::from_pem(data);
    if let Ok(identity) = Identity::from_pem(data, data, Some("123456")) {
        let _ = identity.expires_at();
    }
});

//! The facts of a name server, and those that it has in common with a broker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The unknown keys that a server was started with, each with the known key that is spelled most like it, if any.
pub type UnknownSettings = BTreeMap<String, Option<String>>;

facts! {
    /// The facts of one name server.
    NameServerFacts {
        /// Whether changes need a user's signature.
        requires_authentication: bool,
        /// Its configuration key that has another password for the user who signed the request.
        key_with_other_password: Option<String>,
        /// Whether it refuses plain connections.
        requires_tls: bool,
        /// Its TLS certificates.
        certificates: Vec<CertificateFacts>,
        /// Its background work that keeps failing.
        failing_tasks: Vec<FailingTask>,
        /// The keys of its configuration that it does not know.
        unknown_settings: UnknownSettings,
    }

    /// Work that a server repeats until it succeeds.
    FailingTask {
        /// What the server cannot do, and what follows from that.
        effect: String,
        /// Why it fails.
        error: String,
        /// Since the first failure.
        for_ms: i64,
    }

    /// A certificate file.
    CertificateFacts {
        /// Its path.
        path: String,
        /// Negative once it has expired.
        expires_in_ms: Option<i64>,
        /// Whether that is the time of an authority in its chain.
        is_expiry_of_authority: bool,
        /// Why the file cannot be used.
        error: Option<String>,
    }
}

impl CertificateFacts {
    /// A certificate whose chain ends at this second since 1970.
    pub fn expiring(path: String, at: u64, is_expiry_of_authority: bool, now_ms: i64) -> Self {
        let at_ms = i64::try_from(at).unwrap_or(i64::MAX).saturating_mul(1_000);
        Self { path, expires_in_ms: Some(at_ms - now_ms), is_expiry_of_authority, error: None }
    }

    /// A file that cannot be loaded.
    pub fn unusable((path, error): (String, String)) -> Self {
        Self { path, error: Some(error), ..Self::default() }
    }
}

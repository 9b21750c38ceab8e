//! A replaced password that is still valid.

use serde::{Deserialize, Serialize};

facts! {
    /// The former password of a user, as one broker process sees it.
    FormerPassword {
        /// The user.
        user: String,
        /// The time until the password expires; `None` if it is valid until it is dropped.
        expires_in_ms: Option<i64>,
        /// The last request that this process accepted with this password.
        last_use: Option<PasswordUse>,
    }

    /// A request that was signed with a password.
    PasswordUse {
        /// The address of its client.
        client: String,
        /// The time since the request.
        ago_ms: i64,
    }
}

//! Transaction commits that arrived after the rollback.

use serde::{Deserialize, Serialize};

facts! {
    /// A commit that came after its transaction was rolled back.
    LateCommit {
        /// The id that its producer gave the message.
        id: String,
        /// The topic that the message was sent to.
        topic: String,
        /// The offset message id of its half message.
        offset_id: String,
        /// The time since the commit.
        ago_ms: i64,
    }
}

//! The progress of a change of tiered storage, as JSON.

use serde::{Deserialize, Serialize};

facts! {
    /// The response to CHANGE_TIERED_STORAGE.
    TieredChange {
        /// Whether the change is still in progress. The caller polls until it is not.
        is_running: bool,
        /// What the change does, or would do; empty if there is nothing to change.
        steps: Vec<String>,
        /// What else the operator should know.
        notes: Vec<String>,
    }
}

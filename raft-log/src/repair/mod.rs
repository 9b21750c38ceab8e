//! Finds damaged entries and gets them back from other members.

use std::time::Duration;

use runtime::Runtime;

use crate::error::GroupError;

pub(crate) mod deleted_segments;
pub(crate) mod offline_repair;
pub(crate) mod online_repair;
pub(crate) mod peer_log;
pub(crate) mod scrub;

/// How long the other members are asked for what is damaged here, and how often: after a failure of the whole group they may be
/// starting too.
pub(crate) const REPAIRED_WITHIN: Duration = Duration::from_secs(60);
pub(crate) const ASK_AGAIN: Duration = Duration::from_millis(500);

/// Repeats an attempt to repair a log until it succeeds, or fails with an error that `is_final`, or has failed for a minute.
pub async fn until_repaired<T, F: Future<Output = Result<T, GroupError>>>(
    runtime: &Runtime,
    is_final: impl Fn(&GroupError) -> bool,
    attempt: impl Fn() -> F,
) -> Result<T, GroupError> {
    let give_up = runtime.now() + REPAIRED_WITHIN;
    loop {
        match attempt().await {
            Err(error) if runtime.now() < give_up && !is_final(&error) => {
                tracing::debug!(%error, "not repaired yet");
            }
            outcome => return outcome,
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

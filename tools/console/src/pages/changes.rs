//! Applies a change of a topic, consumer group, user or permission, in the same way as `mqadmin`.
//!
//! Invariant: each request builds a new plan from the brokers' current state. A plan with an unconfirmed warning
//! changes nothing. A change that misses a broker name fails and names it.

use admin::change::{ChangeError, ChangePlan, ChangeTargets, PlanWarning, ResourceChange};
use serde::Deserialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::error_causes::describe;
use crate::pages::metadata_cache::MasterAddresses;
use crate::pages::{all_brokers, creation};

/// A confirmation covers up to this multiple of the message count shown, because a busy topic's count keeps growing.
const GROWTH_FACTOR_MAX: u64 = 2;
/// The additional messages that a confirmation always covers.
const GROWTH_SLACK: u64 = 10;

/// The warnings that the dialog has shown, and that its user has accepted.
#[derive(Debug, Deserialize)]
pub(super) struct Confirmation {
    #[serde(default)]
    confirmed: Vec<PlanWarning>,
}

impl Confirmation {
    /// Fails with all warnings if one is new, or its impact has grown well beyond what was shown.
    pub fn check(&self, warnings: &[PlanWarning]) -> Result<(), ConsoleError> {
        if warnings.iter().all(|current| self.confirmed.iter().any(|shown| covers(shown, current))) {
            return Ok(());
        }
        Err(ConsoleError::Unconfirmed { warnings: warnings.to_vec() })
    }
}

fn covers(shown: &PlanWarning, current: &PlanWarning) -> bool {
    shown.subject == current.subject
        && is_growth_tolerable(shown.messages, current.messages)
        && (shown.has_consumers || !current.has_consumers)
}

/// Whether a number of messages has not grown well beyond the one that was shown.
pub(super) fn is_growth_tolerable(shown: u64, current: u64) -> bool {
    current <= shown.saturating_mul(GROWTH_FACTOR_MAX).saturating_add(GROWTH_SLACK)
}

/// Applies a change at every broker name that responds, and returns the confirmed warnings with their current counts.
pub(super) async fn apply(
    console: &Console,
    change: ResourceChange,
    confirmation: Confirmation,
) -> Result<Vec<String>, ConsoleError> {
    let session = &console.session;
    creation::check_name(&change)?;
    let mut processes = console.metadata.fetch_all_processes(session).await?;
    // Add the down broker names, which a restarted name server no longer knows.
    for broker in all_brokers(console, &MasterAddresses::new()).into_keys() {
        processes.entry(broker).or_default();
    }
    let mut plan = ChangePlan::build(
        session,
        &ChangeTargets::from_addresses(None, processes),
        std::slice::from_ref(&change),
    )
    .await?;
    plan.warnings.extend(creation::warnings(console, &change).await?.into_iter().map(PlanWarning::blocking));
    confirmation.check(&plan.warnings)?;
    let mut outcome = plan.apply(session, true).await?;
    let impacts = std::mem::take(&mut outcome.impacts);
    outcome.into_result()?;
    Ok(impacts)
}

impl From<ChangeError> for ConsoleError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Admin(error) => Self::Admin(error),
            ChangeError::Incomplete { applied, missed } => Self::Incomplete {
                applied,
                reason: missed.first().map(|missed| describe(&missed.error)).unwrap_or_default(),
                failed: missed.into_iter().map(|missed| missed.broker).collect(),
            },
            error => Self::Change(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_confirmation_covers_its_subject_until_the_impact_has_grown_well_beyond_it() {
        let warning =
            |subject: &str, messages| PlanWarning { messages, ..PlanWarning::advisory(subject.to_owned()) };
        let grows = |shown, current| !covers(&warning("t1", shown), &warning("t1", current));
        assert!(!grows(2, 0) && !grows(2, 9) && !grows(5_000, 8_000));
        assert!(grows(2, 50) && grows(2, 5_002) && grows(5_000, 20_000));
        assert!(!covers(&warning("t1", 2), &warning("t2", 2)));
        assert!(!covers(&warning("t1", 2), &PlanWarning { has_consumers: true, ..warning("t1", 2) }));
    }
}

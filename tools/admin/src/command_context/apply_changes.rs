//! Helpers for commands that change a topic, consumer group, user or ACL rule through a [`ChangePlan`].

use anyhow::{anyhow, bail};

use crate::change::{ApplyOutcome, ChangeError, ChangePlan, ChangeTargets, ResourceChange};
use crate::command_context::CommandContext;
use crate::options::Opt;
use crate::warn;

/// The confirmation of a command that changes topics.
pub(crate) const FORCE: Opt =
    Opt::flag("", "force", "even if it hides unread messages or moves the keys of an ordered topic");

impl CommandContext<'_> {
    /// The broker that `-b` names, or all broker names of the cluster that `-c` names.
    pub(crate) async fn targets(&self) -> anyhow::Result<ChangeTargets> {
        match (self.args.value("b"), self.args.value("c")) {
            (Some(address), _) => Ok(ChangeTargets::single(address)),
            (None, Some(cluster)) => Ok(ChangeTargets::for_cluster(self.session, Some(cluster)).await?),
            (None, None) => bail!("option -b or -c is needed"),
        }
    }

    /// Plans these changes for [`Self::targets`].
    pub(crate) async fn plan(&self, changes: &[ResourceChange]) -> anyhow::Result<ChangePlan> {
        match ChangePlan::build_like_rocketmq(self.session, &self.targets().await?, changes).await {
            Err(ChangeError::Admin(error)) if error.is_unavailable() => {
                Err(anyhow!(error).context("nothing was changed, because the broker could not be queried"))
            }
            plan => Ok(plan?),
        }
    }

    /// Applies a plan, and prints its warnings. `--force` is the confirmation.
    pub(crate) async fn apply(&self, plan: ChangePlan) -> anyhow::Result<ApplyOutcome> {
        let advisories =
            Vec::from_iter(plan.warnings.iter().filter(|warning| !warning.needs_confirmation).cloned());
        let outcome = match plan.apply(self.session, self.args.has(FORCE.key())).await {
            Err(error @ ChangeError::Unconfirmed { .. }) => bail!("{error}: give --force to do it anyway"),
            outcome => outcome?,
        };
        // The outcome already lists the missed broker names, so do not report them twice.
        self.session.absent_brokers.take();
        if !outcome.applied.is_empty() {
            advisories.iter().for_each(|warning| warn(&warning.text));
        }
        Ok(outcome)
    }

    /// Prints the impacts that `--force` confirmed. Their counts may have grown since the run without it.
    pub(crate) fn print_impacts(&mut self, outcome: &ApplyOutcome) -> std::io::Result<()> {
        outcome.impacts.iter().try_for_each(|impact| writeln!(self.out, "confirmed with --force: {impact}."))
    }

    /// Applies changes, and prints `success_line(address)` for each broker name that applied them. Fails if any missed
    /// them.
    pub(crate) async fn apply_changes(
        &mut self,
        changes: &[ResourceChange],
        success_line: impl Fn(&str) -> String,
    ) -> anyhow::Result<()> {
        let outcome = self.apply(self.plan(changes).await?).await?;
        self.print_impacts(&outcome)?;
        for applied in &outcome.applied {
            writeln!(self.out, "{}", success_line(&applied.address))?;
        }
        ensure_applied_everywhere(outcome)
    }
}

/// Prints the brokers' remarks, and fails if a broker name missed the change. If all rejected it, a retry is pointless,
/// so the first rejection is the error.
pub(crate) fn ensure_applied_everywhere(mut outcome: ApplyOutcome) -> anyhow::Result<()> {
    for (address, remark) in outcome.applied.iter().flat_map(|applied| &applied.remarks) {
        warn(&format!("{address}: {remark}"));
    }
    let is_refused = outcome.missed.iter().all(|missed| !missed.error.is_unavailable());
    if outcome.applied.is_empty() && !outcome.missed.is_empty() && is_refused {
        return Err(anyhow!(outcome.missed.remove(0).error));
    }
    outcome.into_result()?;
    Ok(())
}

//! `applyResources`: reconciles a cluster with resource files, or prints the difference.

use std::collections::BTreeMap;

use anyhow::{anyhow, ensure};

use super::files::{MissingPassword, ResourceFiles};
use super::prune;
use crate::change::cluster_state::{BrokerResourceState, ClusterState, TableSelection};
use crate::change::fields::ResourceFields;
use crate::change::former_password::{PasswordExpiry, expiry_text};
use crate::change::user::{NORMAL, SUPER};
use crate::change::{
    ChangeError, ChangePlan, ChangeTargets, MissedBroker, PlanWarning, ResourceChange, ResourceDiff,
    ResourceSpec, UserFields, WriteMode,
};
use crate::command::doctor::ExitWithCode;
use crate::command_context::apply_changes::ensure_applied_everywhere;
use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::{format_list, pluralize};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;
use crate::{error_line, warn};

pub(crate) const COMMAND: Command = Command {
    name: "applyResources",
    about: "Create and change the topics, consumer groups, users and rules that YAML files list.",
    options: &[
        Opt::value("f", "filename", "files, directories of files, or - for standard input").required().list(),
        Opt::value("c", "clusterName", "on this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::flag("", "dryRun", "only print the difference, and exit with 2 if there is one"),
        Opt::flag("", "prune", "also delete what the files do not list"),
        Opt::flag(
            "",
            "force",
            "even if it hides unread messages, moves ordered keys, removes a Deny or revokes what is in use",
        ),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// The exit code of a dry run that has found a difference, as in `terraform plan -detailed-exitcode`.
const EXIT_DIFFERS: u8 = 2;

/// Applies resources to a developer's own cluster, as `applyResources --force` does. Returns the number of changes, and prints
/// the warnings to standard error.
pub async fn apply_to_local_cluster(session: &Session, resources: ResourceFiles) -> anyhow::Result<usize> {
    let apply = async {
        // A broker name that is absent belongs to an earlier run with more Raft groups.
        let running = session.registered_brokers().await?.into_iter();
        let running = running.map(|(name, broker)| (name, broker.broker_addrs)).collect();
        let plan = plan(session, &ChangeTargets::from_addresses(None, running), resources, false).await?;
        for PlanWarning { text, needs_confirmation, .. } in &plan.warnings {
            let note =
                if *needs_confirmation { ". For this change, applyResources needs --force" } else { "" };
            warn(&format!("{text}{note}"));
        }
        let count = plan.differences.len();
        ensure_applied_everywhere(plan.apply(session, true).await?)?;
        anyhow::Ok(count)
    };
    apply.await.map_err(|error| anyhow!(error_line(&error)))
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let resources = ResourceFiles::read(ctx.args.all_values("f"), MissingPassword::Reject)?;
    let targets = ChangeTargets::for_cluster(ctx.session, ctx.args.value("c")).await?;
    let plan = plan(ctx.session, &targets, resources, ctx.args.has("prune")).await?;
    for difference @ ResourceDiff { verb, resource, fields, brokers } in &plan.differences {
        let json = JsonObject::default().text("change", verb.name()).text("resource", resource);
        ctx.out.show(&format!("{difference}\n"), json.value("fields", fields).value("brokers", brokers))?;
    }
    // Flush first, so that warnings on unbuffered standard error follow the lines they refer to.
    ctx.out.flush()?;
    let count = plan.differences.len();
    if ctx.args.has("dryRun") {
        return end_dry_run(ctx, &plan);
    }
    if count == 0 {
        plan.warnings.iter().for_each(|warning| warn(&warning.text));
    }
    ensure_applied_everywhere(ctx.apply(plan).await?)?;
    match count {
        0 => writeln!(ctx.out, "The cluster is as the files say.")?,
        _ => writeln!(ctx.out, "Applied {}.", pluralize(count, "change"))?,
    }
    Ok(())
}

async fn plan(
    session: &Session,
    targets: &ChangeTargets,
    resources: ResourceFiles,
    prunes: bool,
) -> anyhow::Result<ChangePlan> {
    let has_users = resources.users.is_some();
    let cluster_state = ClusterState::read(
        session,
        targets,
        &TableSelection { users: has_users, rules: has_users, ..TableSelection::all() },
    )
    .await?;
    let deletions =
        if prunes { prune::deletions(&resources, &cluster_state, session.user()) } else { Vec::new() };
    let ResourceFiles { topics, groups, users, locations } = resources;
    let (mut changes, mut warnings) = (Vec::new(), Vec::new());
    for (name, fields) in topics.into_iter().flatten() {
        changes.push(ResourceChange::Topic(ResourceSpec::new(name, WriteMode::Put, fields)));
    }
    for (name, fields) in groups.into_iter().flatten() {
        changes.push(ResourceChange::Group(ResourceSpec::new(name, WriteMode::Put, fields)));
    }
    for (name, mut fields) in users.into_iter().flatten() {
        warnings.extend(demotion_warning(&name, &fields, &cluster_state, session.user()));
        warnings.extend(former_password_warnings(&name, &fields, &cluster_state));
        fields.user_type.get_or_insert_with(|| NORMAL.to_owned());
        changes.push(ResourceChange::User(ResourceSpec::new(name, WriteMode::Put, fields)));
    }
    changes.extend(deletions);
    // Change the signing user last: a broker may reject its requests afterwards.
    changes.sort_by_key(
        |change| matches!(change, ResourceChange::User(spec) if Some(&*spec.name) == session.user()),
    );
    let mut plan = ChangePlan::from_state(session, targets, cluster_state, &changes).await.map_err(
        |error| match &error {
            ChangeError::Invalid { resource, .. } | ChangeError::SystemResource { resource }
                if let Some(location) = locations.get(resource) =>
            {
                anyhow!("{location}: {error}")
            }
            _ => error.into(),
        },
    )?;
    plan.warnings.extend(warnings);
    Ok(plan)
}

/// Warns if omitting `userType` demotes a super user that has no rules in the file, or that signs the requests.
fn demotion_warning(
    name: &str,
    fields: &UserFields,
    cluster_state: &ClusterState,
    signer: Option<&str>,
) -> Option<PlanWarning> {
    let is_unintended = |state: &BrokerResourceState| {
        let layers = || fields.base_and_overrides(&state.master.broker);
        state.users.get(name).is_some_and(|existing| existing.user_type == SUPER)
            && layers().all(|fields| fields.user_type.is_none())
            && (signer == Some(name) || layers().all(|fields| fields.rules.is_none()))
    };
    let text = format!(
        "user {name} would no longer be a super user. Write userType: Super or userType: Normal in its entry"
    );
    cluster_state.brokers.iter().any(is_unintended).then(|| PlanWarning::blocking(text))
}

/// Warns that a user's former password is still valid after a rotation, unless this run replaces it. That does not count
/// as a difference, so a dry run still passes.
fn former_password_warnings(
    name: &str,
    fields: &UserFields,
    cluster_state: &ClusterState,
) -> Vec<PlanWarning> {
    // By whether the password expires: the broker names, and the latest expiry among them.
    let mut by_expiry = BTreeMap::<bool, (Vec<&str>, Option<i64>)>::new();
    for state in &cluster_state.brokers {
        let Some(account) = state.users.get(name) else { continue };
        let password = fields.for_broker(&state.master.broker).password;
        let is_replaced = account.password.is_some()
            && password.is_some_and(|password| !account.has_permanent_password(&password));
        let expiry_ms =
            if let PasswordExpiry::At(expiry_ms) = account.expiry { Some(expiry_ms) } else { None };
        if !is_replaced && (account.former_password.is_some() || expiry_ms.is_some()) {
            let (brokers, latest_ms) = by_expiry.entry(expiry_ms.is_some()).or_default();
            brokers.push(&state.master.broker);
            *latest_ms = expiry_ms.max(*latest_ms);
        }
    }
    let to_warning = |(brokers, expiry_ms): (Vec<&str>, Option<i64>)| {
        let end = match expiry_ms {
            Some(expiry_ms) => format!("expires at {}", expiry_text(expiry_ms)),
            None => "does not expire: revoke it with mqadmin updateUser --dropFormerPassword".to_owned(),
        };
        PlanWarning::advisory(format!(
            "user {name} has a former password on {}, which {end}",
            format_list(brokers)
        ))
    };
    by_expiry.into_values().map(to_warning).collect()
}

fn end_dry_run(ctx: CommandContext<'_>, plan: &ChangePlan) -> anyhow::Result<()> {
    for warning in &plan.warnings {
        warn(&format!(
            "{}{}",
            warning.text,
            if warning.needs_confirmation { ". This needs --force" } else { "" }
        ));
    }
    let missed = Vec::from_iter(plan.missed.iter().map(MissedBroker::to_string));
    ensure!(missed.is_empty(), "the files were not compared with {}", missed.join(", "));
    // Do not fail for any other unreachable broker names: the files do not affect them.
    ctx.session.absent_brokers.take();
    if plan.differences.is_empty() {
        writeln!(ctx.out, "The cluster is as the files say.")?;
        return Ok(());
    }
    writeln!(ctx.out, "{} would be applied.", pluralize(plan.differences.len(), "change"))?;
    Err(ExitWithCode(EXIT_DIFFERS).into())
}

//! `applyResources`: makes a cluster as its files say, or prints the difference.

use std::collections::BTreeMap;

use anyhow::{anyhow, ensure};

use super::files::Resources;
use super::prune;
use crate::call::{Call, Command};
use crate::change::fields::Fields;
use crate::change::former_password::{Expiry, expiry_text};
use crate::change::holdings::{Holdings, Needs, Survey};
use crate::change::user::{NORMAL, SUPER};
use crate::change::{
    Change, ChangeError, Difference, Missed, Mode, Plan, Targets, UserFields, Wanted, Warning,
};
use crate::command::changing::completed;
use crate::command::doctor::Verdict;
use crate::doctor::words::{list, several};
use crate::options::Opt;
use crate::output::Shown;
use crate::warn;

pub(crate) const COMMAND: Command = Command {
    name: "applyResources",
    about: "Create and change the topics, consumer groups, users and rules that YAML files list.",
    options: &[
        Opt::value("f", "filename", "files, directories of files, or - for standard input").required().list(),
        Opt::value("c", "clusterName", "on this cluster").one_of().or_only_cluster(),
        Opt::flag("", "dryRun", "only print the difference, and exit with 2 if there is one"),
        Opt::flag("", "prune", "also delete what the files do not list"),
        Opt::flag(
            "",
            "force",
            "although it hides unread messages, moves ordered keys, removes a Deny or ends what is in use",
        ),
    ],
    run: |call| Box::pin(run(call)),
};

/// The exit code of a dry run that has found a difference, as of `terraform plan -detailed-exitcode`.
const DIFFERS: u8 = 2;

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let plan = plan(&call, Resources::read(call.given.values_of("f"))?).await?;
    for difference @ Difference { verb, what, fields, brokers } in &plan.differences {
        let shown = Shown::default().text("change", verb.name()).text("resource", what);
        call.out.show(&format!("{difference}\n"), shown.value("fields", fields).value("brokers", brokers))?;
    }
    // Standard error is not buffered, and what it says is about these lines.
    call.out.flush()?;
    let count = plan.differences.len();
    if call.given.has("dryRun") {
        return end_dry_run(call, &plan);
    }
    if count == 0 {
        plan.warnings.iter().for_each(|warning| warn(&warning.text));
    }
    completed(call.apply(plan).await?)?;
    match count {
        0 => writeln!(call.out, "The cluster is as the files say.")?,
        _ => writeln!(call.out, "Applied {}.", several(count, "change"))?,
    }
    Ok(())
}

async fn plan(call: &Call<'_>, resources: Resources) -> anyhow::Result<Plan> {
    let session = call.session;
    let targets = Targets::of(session, call.given.value("c")).await?;
    let prunes = call.given.has("prune");
    let has_users = resources.users.is_some();
    let survey =
        Survey::read(session, &targets, &Needs { users: has_users, rules: has_users, ..Needs::all() })
            .await?;
    let deletions = if prunes { prune::deletions(&resources, &survey, session.user()) } else { Vec::new() };
    let Resources { topics, groups, users, places } = resources;
    let (mut changes, mut warnings) = (Vec::new(), Vec::new());
    for (name, fields) in topics.into_iter().flatten() {
        changes.push(Change::Topic(Wanted::new(name, Mode::Put, fields)));
    }
    for (name, fields) in groups.into_iter().flatten() {
        changes.push(Change::Group(Wanted::new(name, Mode::Put, fields)));
    }
    for (name, mut fields) in users.into_iter().flatten() {
        warnings.extend(doubtful_demotion(&name, &fields, &survey, session.user()));
        warnings.extend(former_passwords(&name, &fields, &survey));
        fields.user_type.get_or_insert_with(|| NORMAL.to_owned());
        changes.push(Change::User(Wanted::new(name, Mode::Put, fields)));
    }
    changes.extend(deletions);
    // A broker may refuse the next request after the signer has changed.
    changes.sort_by_key(
        |change| matches!(change, Change::User(wanted) if Some(&*wanted.name) == session.user()),
    );
    let mut plan =
        Plan::of_survey(session, &targets, survey, &changes).await.map_err(|error| match &error {
            ChangeError::Invalid { what, .. } | ChangeError::System { what }
                if let Some(place) = places.get(what) =>
            {
                anyhow!("{place}: {error}")
            }
            _ => error.into(),
        })?;
    plan.warnings.extend(warnings);
    Ok(plan)
}

/// An entry without `userType` is a normal user. That is probably not meant for a super user without rules, or for the signer.
fn doubtful_demotion(
    name: &str,
    fields: &UserFields,
    survey: &Survey,
    signer: Option<&str>,
) -> Option<Warning> {
    let is_doubtful = |own: &Holdings| {
        let all = || fields.at(&own.master.broker);
        own.users.get(name).is_some_and(|known| known.user_type == SUPER)
            && all().all(|fields| fields.user_type.is_none())
            && (signer == Some(name) || all().all(|fields| fields.rules.is_none()))
    };
    let text = format!(
        "user {name} would no longer be a super user. Write userType: Super or userType: Normal in its entry"
    );
    survey.holdings.iter().any(is_doubtful).then(|| Warning::harm(text))
}

/// Names the former password of a user, unless this run replaces it. It is no difference, so a check does not fail for it.
fn former_passwords(name: &str, fields: &UserFields, survey: &Survey) -> Vec<Warning> {
    // By whether the password expires: the broker names, and the latest expiry among them.
    let mut found = BTreeMap::<bool, (Vec<&str>, Option<i64>)>::new();
    for own in &survey.holdings {
        let Some(account) = own.users.get(name) else { continue };
        let password = fields.for_broker(&own.master.broker).password;
        let is_replaced = account.password.is_some() && password.is_some_and(|one| !account.keeps(&one));
        let expiry_ms = if let Expiry::At(expiry_ms) = account.expiry { Some(expiry_ms) } else { None };
        if !is_replaced && (account.former_password.is_some() || expiry_ms.is_some()) {
            let (brokers, latest_ms) = found.entry(expiry_ms.is_some()).or_default();
            brokers.push(&own.master.broker);
            *latest_ms = expiry_ms.max(*latest_ms);
        }
    }
    let note = |(brokers, expiry_ms): (Vec<&str>, Option<i64>)| {
        let end = match expiry_ms {
            Some(expiry_ms) => format!("expires at {}", expiry_text(expiry_ms)),
            None => "does not expire: end it with mqadmin updateUser --dropFormerPassword".to_owned(),
        };
        Warning::note(format!("user {name} has a former password on {}, which {end}", list(brokers)))
    };
    found.into_values().map(note).collect()
}

fn end_dry_run(call: Call<'_>, plan: &Plan) -> anyhow::Result<()> {
    for warning in &plan.warnings {
        warn(&format!(
            "{}{}",
            warning.text,
            if warning.needs_confirmation { ". This needs --force" } else { "" }
        ));
    }
    let missed = Vec::from_iter(plan.missed.iter().map(Missed::to_string));
    ensure!(missed.is_empty(), "the files were not compared with {}", missed.join(", "));
    // The files do not concern the other absent names.
    call.session.absences.take();
    if plan.differences.is_empty() {
        writeln!(call.out, "The cluster is as the files say.")?;
        return Ok(());
    }
    writeln!(call.out, "{} would be applied.", several(plan.differences.len(), "change"))?;
    Err(Verdict(DIFFERS).into())
}

//! `checkMigration`: how each broker of a running RocketMQ cluster migrates to Trireme, and what would behave
//! differently. Not in RocketMQ.
//!
//! `facts`, `filters` and `replicated_state` send requests; the other modules are rules without I/O.
//!
//! Invariant: all requests are read-only, and a failed one is a finding, so exit code 0 means that everything was
//! checked.

mod clients;
mod facts;
mod filters;
mod finding;
mod metadata;
mod mode;
mod replicated_state;
mod settings;
mod takeover;

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};

use self::facts::MigrationFacts;
use self::finding::{FindingLevel, MigrationFinding};
use self::mode::BrokerMode;
use crate::command::doctor::ExitWithCode;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;

pub(crate) const COMMAND: Command = Command {
    name: "checkMigration",
    about: "Show how a running RocketMQ cluster moves to Trireme, and what would differ. Exits with 0 if nothing would, 1 for differences, 2 for blockers or what could not be checked.",
    options: &[Opt::value("c", "clusterName", "only the brokers of this cluster")],
    run: |ctx| Box::pin(run(ctx)),
};

const BROKER_CONCURRENCY: usize = 4;
/// The maximum number of findings of one subject and level that are printed as text for a broker name.
const PRINTED_MAX: usize = 40;

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let session = ctx.session;
    let (mut brokers, mut findings) = facts::list_brokers(session).await;
    if let Some(cluster) = ctx.args.value("c") {
        brokers.retain(|_, broker| broker.cluster == cluster);
    }
    // Called only to record the broker names that are down. A failing name server is among the findings already.
    drop(session.cluster_info_with_lost_names(ctx.args.value("c")).await);
    let absent = session.absent_brokers.take().into_values();
    findings.extend(absent.map(|name| {
        MigrationFinding::new(FindingLevel::Unchecked, "cluster", format!("the check is missing {name}"))
    }));
    if brokers.is_empty() {
        findings.push(MigrationFinding::new(
            FindingLevel::Unchecked,
            "cluster",
            "no broker was found; check -n and -c",
        ));
    }
    print_findings(&mut ctx, "", &findings)?;
    let mut all = stream::iter(brokers.into_values())
        .map(|broker| facts::collect(session, broker))
        .buffered(BROKER_CONCURRENCY);
    let mut count = 0;
    while let Some(facts) = all.next().await {
        let broker_findings = check_broker(&facts);
        print_broker(&mut ctx, &facts)?;
        print_findings(&mut ctx, &facts.broker.broker_name, &broker_findings)?;
        ctx.out.heading("\n")?;
        findings.extend(broker_findings);
        count += 1;
    }
    let count_of = |level| findings.iter().filter(|finding| finding.level == level).count();
    let (blockers, unchecked, differences) = (
        count_of(FindingLevel::Blocker),
        count_of(FindingLevel::Unchecked),
        count_of(FindingLevel::Difference),
    );
    let (status, code) = match (blockers, unchecked, differences) {
        (0, 0, 0) => ("ready", 0),
        (0, 0, _) => ("differences", 1),
        (0, _, _) => ("incomplete", 2),
        _ => ("blocked", 2),
    };
    let message = format!(
        "Broker names: {count}. Blockers: {blockers}. Not checked: {unchecked}. Differences: {differences}."
    );
    ctx.out.show(
        &format!("{message}\n"),
        JsonObject::default().text("status", status).text("message", &message),
    )?;
    if code == 0 { Ok(()) } else { Err(ExitWithCode(code).into()) }
}

/// The findings of one broker name, the worst first.
fn check_broker(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let mut findings = facts.unchecked.clone();
    findings.extend(mode::check(facts));
    findings.extend(settings::check(facts));
    findings.extend(takeover::check(facts));
    if let Some(metadata) = &facts.metadata {
        findings.extend(metadata::check(metadata, facts.settings()));
        findings.extend(clients::check(metadata));
        findings.extend(metadata.filter_findings.iter().cloned());
    }
    findings.sort_by_key(|finding| finding.level);
    findings
}

fn print_broker(ctx: &mut CommandContext<'_>, facts: &MigrationFacts) -> anyhow::Result<()> {
    let (broker, mode) = (&facts.broker, BrokerMode::detect(facts));
    let mut text = format!("{} in {}: {}\n", broker.broker_name, broker.cluster, mode.name());
    let mut processes = Vec::new();
    for process in &facts.processes {
        let version = process.version.as_deref().unwrap_or("unknown version");
        text += &format!("  id {} at {}, {version}\n", process.id, process.address);
        let shown = JsonObject::default().value("brokerId", &process.id).text("address", &process.address);
        processes.push(shown.text("version", version));
    }
    let (steps, import_steps) = (mode.steps(facts), mode.import_steps(facts));
    for (number, step) in (1..).zip(&steps) {
        text += &format!("  step {number}: {step}\n");
    }
    if !import_steps.is_empty() {
        text += "  or import it, if you need old messages, have long timers or Go remoting consumers, or cannot pause \
                 ordered producers:\n";
    }
    for (number, step) in (1..).zip(&import_steps) {
        text += &format!("    step {number}: {step}\n");
    }
    let shown =
        JsonObject::default().text("brokerName", &broker.broker_name).text("cluster", &broker.cluster);
    let shown = shown.text("mode", mode.name()).list("processes", processes).value("steps", &steps);
    Ok(ctx.out.show(&text, shown.value("importSteps", &import_steps))?)
}

fn print_findings(
    ctx: &mut CommandContext<'_>,
    broker: &str,
    findings: &[MigrationFinding],
) -> anyhow::Result<()> {
    let indent = if broker.is_empty() { "" } else { "  " };
    let mut counts = BTreeMap::<_, usize>::new();
    for MigrationFinding { level, subject, message } in findings {
        let count = counts.entry((level, subject)).or_default();
        *count += 1;
        let line = format!("{indent}{}: {subject}: {message}\n", level.name());
        let shown = JsonObject::default().text("brokerName", broker).text("level", level.name());
        ctx.out.show(
            if *count <= PRINTED_MAX { &line } else { "" },
            shown.text("subject", subject).text("message", message),
        )?;
    }
    for ((level, subject), count) in counts.into_iter().filter(|(_, count)| *count > PRINTED_MAX) {
        ctx.out.heading(&format!(
            "{indent}{}: {subject}: {} more; use --json\n",
            level.name(),
            count - PRINTED_MAX
        ))?;
    }
    Ok(())
}

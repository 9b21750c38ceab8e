//! Doctor rules about leaderless Raft groups and replicas that cannot serve. Gathers the input for `raft_rules::diagnose`,
//! which gives the cause and the remedy. A `GroupView` is what one replica (`own`) knows of its group.

use std::collections::BTreeSet;

use raft_rules::{
    Diagnosis, DiagnosisCause, GroupView, ReplicaActivity, ReplicaFacts, ShellCommand, diagnose,
};

use super::RuleContext;
use crate::doctor::finding::Severity::{Error, Warning};
use crate::doctor::finding::{Finding, FindingSubject};
use crate::doctor::formatting::{format_duration, host_of, one_line, pluralize};
use crate::doctor::snapshot::ProcessSnapshot;

/// An ordinary election takes less than this.
const ELECTION_DURATION_MAX_MS: i64 = 3_000;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let snapshot = ctx.snapshot;
    let listed = snapshot.brokers.iter().map(|broker| &broker.name);
    for name in BTreeSet::from_iter(listed.chain(snapshot.waiting_replicas().map(|view| &view.own.broker))) {
        let broker = snapshot.brokers.iter().find(|broker| broker.name == *name);
        let processes = broker.map_or(&[][..], |broker| &broker.processes);
        let mut views = Vec::from_iter(processes.iter().filter_map(|process| process.view.clone()));
        for reported in snapshot.waiting_replicas().filter(|view| view.own.broker == *name) {
            if views.iter().all(|view| view.own.address != reported.own.address) {
                views.push(reported.clone());
            }
        }
        match views.iter().find(|view| view.own.activity == ReplicaActivity::Serves) {
            Some(leader) => views.iter().for_each(|view| check_replica_with_leader(ctx, view, &leader.own)),
            None => check_leaderless_group(ctx, &views, processes),
        }
    }
}

fn check_leaderless_group(ctx: &mut RuleContext<'_>, views: &[GroupView], processes: &[ProcessSnapshot]) {
    let Some(mut view) = GroupView::merge(views) else { return };
    // No replica serves, so treat followers as leaderless: they need a moment to notice that their leader is gone.
    for replica in view
        .others
        .iter_mut()
        .chain([&mut view.own])
        .filter(|replica| replica.activity == ReplicaActivity::Follows)
    {
        replica.activity = ReplicaActivity::Waits;
    }
    let Some(diagnosis) = diagnose(&view) else { return };
    let diagnostics = processes.iter().filter_map(|process| process.diagnostics.as_ref());
    let waited_ms = i64::try_from(view.own.waited_ms).ok().filter(|ms| *ms > 0);
    let leaderless_ms = diagnostics
        .clone()
        .filter_map(|diagnostics| diagnostics.replication.leaderless_ms)
        .min()
        .or(waited_ms);
    let is_electing = diagnosis.cause == DiagnosisCause::Electing
        && leaderless_ms.is_none_or(|ms| ms < ELECTION_DURATION_MAX_MS)
        && diagnostics.clone().count() > 0;
    let since = leaderless_ms.map(|ms| format!(" for {}", format_duration(ms))).unwrap_or_default();
    let (present, voters) = raft_rules::voter_counts(&view);
    let summary =
        format!("no leader{since}, so it accepts no messages: {present} of {voters} replicas respond");
    let finding = ctx.add(
        Error.or_note_unless(!is_electing),
        "no-quorum",
        FindingSubject::broker(&view.own.broker),
        summary,
    );
    match diagnostics.clone().find_map(|diagnostics| diagnostics.disk.full_follower.as_ref()) {
        Some(node) => _ = finding.advice(format!(
            "the elected leader cannot commit, because the disk of {node} is full. Follow the advice for that disk."
        )),
        None => {
            if diagnosis.cause == DiagnosisCause::NoMajority && view.own.options.is_some() {
                suggest_starting_absent(finding, &view);
            }
            add_diagnosis(finding, &diagnosis);
        }
    }
}

fn check_replica_with_leader(ctx: &mut RuleContext<'_>, view: &GroupView, leader: &ReplicaFacts) {
    // A replica that a name server refuses may belong to a second group with this broker name, which reaches no member of
    // the serving group. Since that group serves, suggest no last resort that could lose messages.
    let is_foreign = view.own.objection.is_some() && view.own.waited_ms > 0;
    let not_bootstrapped =
        diagnose(view).filter(|diagnosis| is_foreign && diagnosis.cause == DiagnosisCause::NotBootstrapped);
    let not_bootstrapped = not_bootstrapped.map(|diagnosis| Diagnosis { last_resort: None, ..diagnosis });
    let mut view = view.clone();
    if view.own != *leader {
        view.others.retain(|other| other.node != leader.node);
        view.others.push(leader.clone());
    }
    let (Some(diagnosis), own) = (diagnose(&view).or(not_bootstrapped), &view.own) else { return };
    let group = FindingSubject::broker(&own.broker);
    let finding = if diagnosis.cause == DiagnosisCause::TooFewVoters {
        let voters = pluralize(raft_rules::voter_counts(&view).1, "voter");
        ctx.add(
            Warning,
            "too-few-voters",
            group,
            format!("has {voters}, so it cannot survive the loss of a replica"),
        )
    } else {
        let subject =
            FindingSubject { server: Some(format!("replica n{} ({})", own.node, own.address)), ..group };
        let summary = match diagnosis.cause {
            DiagnosisCause::Corrupt => "waits for a repair",
            DiagnosisCause::NameRefused => "is in no route",
            _ => "does not participate in its group",
        };
        ctx.add(Warning, "replica-needs-operator", subject, summary)
    };
    add_diagnosis(finding, &diagnosis);
}

/// Adds commands that start the unreachable members, with a placeholder for each configuration file, which no other
/// replica knows. For the packaged systemd service, the diagnosis already has such commands.
fn suggest_starting_absent(finding: &mut Finding, view: &GroupView) {
    let members = view.own.peers.iter().filter(|peer| peer.is_member);
    for peer in members.filter(|peer| view.all().all(|replica| replica.node != peer.node)) {
        finding.host_command(host_of(&peer.address), &format!("mqbroker -c CONFIGURATION_OF_n{}", peer.node));
    }
}

fn add_diagnosis(finding: &mut Finding, diagnosis: &Diagnosis) {
    let hint =
        diagnosis.last_resort.as_ref().map_or("", |_| " For that, run the commands that are commented out.");
    finding.evidence(&diagnosis.reason).advice(diagnosis.advice() + hint);
    for ShellCommand { host, line } in &diagnosis.step.commands {
        match host {
            Some(host) => _ = finding.host_command(host, line),
            None => finding.commands.push(one_line(line)),
        }
    }
    for ShellCommand { host, line } in diagnosis.last_resort.iter().flat_map(|resort| &resort.step.commands) {
        finding.last_resort(&host.as_ref().map_or_else(|| line.clone(), |host| format!("on {host}: {line}")));
    }
}

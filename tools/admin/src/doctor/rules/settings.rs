//! The rules of `mqadmin doctor` about settings that may surprise an operator: send rate limits, configured values that
//! the Raft log overrides, and changes that need a restart.

use std::collections::{BTreeMap, BTreeSet};

use config::{Config, LimitScope, SEND_LIMITS, SendLimit, SendLimits};
use daemon::ConfigValue;
use diagnostics::OverriddenSetting;

use super::RuleContext;
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Note, Warning};
use crate::doctor::formatting::{format_list, shell_quote};
use crate::doctor::snapshot::{BrokerSnapshot, ClusterSnapshot, ProcessSnapshot};

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let snapshot = ctx.snapshot;
    let mut limits = BTreeMap::<String, (SendLimit, Vec<&BrokerSnapshot>)>::new();
    for broker in &snapshot.brokers {
        check_overridden(ctx, broker);
        check_pending(ctx, broker);
        let broker_limits = broker.setting::<String>(SEND_LIMITS).and_then(|text| SendLimits::parse(&text));
        for limit in broker_limits.iter().flat_map(SendLimits::all) {
            limits.entry(limit.to_string()).or_insert_with(|| (limit.clone(), Vec::new())).1.push(broker);
        }
    }
    limits.values().for_each(|(limit, brokers)| report_send_limit(ctx, limit, brokers));
}

fn report_send_limit(ctx: &mut RuleContext<'_>, limit: &SendLimit, brokers: &[&BrokerSnapshot]) {
    let has_authentication = |broker: &&BrokerSnapshot| {
        ["authenticationEnabled", "aclEnable"].iter().any(|key| broker.setting(key) == Some(true))
    };
    let is_ineffective = limit.scope == LimitScope::User && !brokers.iter().all(has_authentication);
    let subject = match limit.scope {
        LimitScope::Topic => FindingSubject::topic(&limit.name),
        LimitScope::User => FindingSubject::server(format!("user {}", limit.name)),
    };
    let names = format_list(brokers.iter().map(|broker| &broker.name));
    let summary = format!("its sends are limited to {} on each of: {names}", limit.rates());
    let finding = ctx.add(if is_ineffective { Warning } else { Note }, "send-limit", subject, summary);
    if is_ineffective {
        finding.advice("the limit has no effect without authentication. Enable it, or limit topics instead.");
    }
}

fn check_overridden(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let mut by_key = BTreeMap::<&str, Vec<(&ProcessSnapshot, &OverriddenSetting)>>::new();
    for process in &broker.processes {
        for (key, values) in
            process.diagnostics.iter().flat_map(|diagnostics| &diagnostics.overridden_settings)
        {
            by_key.entry(key).or_default().push((process, values));
        }
    }
    for (key, replicas) in by_key {
        // The configured value, and the Raft log's.
        let OverriddenSetting { given, shared } = replicas[0].1;
        if replicas[0].1.is_intended(key) {
            continue;
        }
        // Warn only if most replicas configure a non-default value: a single one may have been down during the change.
        let default = Config::default().value(key);
        let chosen = replicas.iter().filter(|(_, values)| default.as_ref() != Some(&values.given)).count();
        let severity = Warning.or_note_unless(chosen * 2 > broker.processes.len());
        let summary =
            format!("{key}={given} of its configuration is ignored: the Raft log has {key}={shared}");
        let starts =
            replicas.iter().map(|(process, values)| format!("{} with {}", process.label(), values.given));
        ctx.add(severity, "setting-overridden", FindingSubject::broker(&broker.name), summary)
            .evidence(format!("started: {}", format_list(starts)))
            .advice("updateBrokerConfig has set it. Put that value into the configuration, or revert to the configured value:")
            .last_resort(&format!("mqadmin updateBrokerConfig -b {} -k {key} --unset", shell_quote(broker.address())));
    }
}

fn check_pending(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot) {
    let mut keys = BTreeSet::new();
    let mut replicas = Vec::new();
    for process in &broker.processes {
        let mut process_keys = pending_keys(ctx.snapshot, process);
        process_keys.extend(
            process
                .diagnostics
                .iter()
                .flat_map(|diagnostics| &diagnostics.pending_settings)
                .map(String::as_str),
        );
        if !process_keys.is_empty() {
            replicas.push(process.label());
        }
        keys.extend(process_keys);
    }
    if !keys.is_empty() {
        let summary =
            format!("its machines have changed settings that need a restart: {}", format_list(keys));
        ctx.add(Warning, "setting-pending", FindingSubject::broker(&broker.name), summary)
            .evidence(format!("not restarted: {}", format_list(replicas)))
            .advice("restart them one after the other. After apply --no-restart, run apply again without that option.");
    }
}

/// The changed keys that `apply --no-restart`, a script from `initCluster`, recorded at the name servers after this
/// replica's startup. Both times are from the clock of the replica's machine.
fn pending_keys<'a>(snapshot: &'a ClusterSnapshot, process: &ProcessSnapshot) -> Vec<&'a str> {
    let own_peer =
        process.raft.as_ref().zip(process.settings.get("dLegerPeers")).and_then(|(raft, peers)| {
            let mut names = peers.split(';').filter_map(|peer| peer.trim().split(':').next());
            names.find(|name| name.split('-').next() == Some(&raft.node))
        });
    let started_ms = process.runtime_stat("bootTimestamp").unwrap_or(i64::MAX);
    let server_state = snapshot.name_servers.iter().flat_map(|server| &server.server_state);
    let records =
        server_state.filter_map(|server_state| server_state.pending_settings.get(own_peer?)?.split_once(' '));
    let current = records.filter(|(at_ms, _)| at_ms.parse().is_ok_and(|at_ms: i64| at_ms > started_ms));
    current.flat_map(|(_, keys)| keys.split_whitespace()).collect()
}

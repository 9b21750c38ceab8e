//! The rule about configuration keys that a server does not know, and therefore ignores.

use std::collections::BTreeMap;

use diagnostics::UnknownSettings;

use super::Exam;
use crate::doctor::finding::Severity::{Note, Warning};
use crate::doctor::finding::Subject;
use crate::doctor::words::list;

const RULE: &str = "setting-unknown";

pub(super) fn check(exam: &mut Exam<'_>, of_console: &UnknownSettings) {
    let snapshot = exam.snapshot;
    for broker in &snapshot.brokers {
        // Replicas usually have the same file, and then share their findings.
        let mut processes = BTreeMap::<&UnknownSettings, Vec<String>>::new();
        for process in &broker.processes {
            if let Some(diagnostics) = &process.diagnostics {
                processes.entry(&diagnostics.unknown_settings).or_default().push(process.title());
            }
        }
        for (unknown, titles) in processes {
            report(exam, &Subject::broker(&broker.name), &list(titles), unknown);
        }
    }
    for (address, facts) in snapshot.name_server_facts() {
        let server = format!("name server {address}");
        report(exam, &Subject::server(server.clone()), &server, &facts.unknown_settings);
    }
    report(exam, &Subject::server("console".to_owned()), "this console", of_console);
}

/// A key that resembles a known one is probably mistyped, and a warning. Any other may belong to a plug-in or to another release of
/// RocketMQ, so those keys share one note.
fn report(exam: &mut Exam<'_>, subject: &Subject<'_>, servers: &str, unknown: &UnknownSettings) {
    let mut others = Vec::new();
    for (key, nearest) in unknown {
        let Some(nearest) = nearest else {
            others.push(key);
            continue;
        };
        let summary = format!("the unknown key {key} has no effect; did you mean {nearest}?");
        exam.add(Warning, RULE, subject.clone(), summary)
            .evidence(format!("in the configuration of: {servers}"))
            .advice("correct or remove the key in the configuration file or in --set, and restart.");
    }
    if !others.is_empty() {
        exam.add(Note, RULE, subject.clone(), format!("unknown keys have no effect: {}", list(others)))
            .evidence(format!("in the configuration of: {servers}"))
            .advice("remove them, or find the right keys in docs/configuration.md.");
    }
}

//! The rule about configuration keys that a server does not know.

use diagnostics::{NameServerFacts, UnknownSettings};

use super::*;

fn mistyped() -> UnknownSettings {
    [("maxMesageSize".to_owned(), Some("maxMessageSize".to_owned()))].into()
}

#[test]
fn a_mistyped_key_of_all_replicas_is_one_warning_with_the_nearest_key() {
    let found = findings(|broker| {
        for process in &mut broker.processes {
            process.diagnostics.as_mut().unwrap().unknown_settings = mistyped();
        }
    });
    let [finding] = &found[..] else { panic!("one finding: {found:?}") };
    assert_eq!((finding.severity, finding.rule), (Warning, "setting-unknown"));
    assert_eq!(finding.summary, "the unknown key maxMesageSize has no effect; did you mean maxMessageSize?");
    assert!(finding.evidence[0].contains("replica n2"), "{finding}");
}

#[test]
fn keys_that_resemble_no_known_one_leave_the_cluster_healthy() {
    let found = fired_rules(|broker| {
        diagnostics(broker).unknown_settings =
            ["abortFile", "ourPlugIn"].map(|key| (key.to_owned(), None)).into();
    });
    assert_eq!(found, [(Note, "setting-unknown")]);
}

#[test]
fn the_keys_of_name_servers_and_of_the_console_are_reported_too() {
    let mut snapshot = healthy_snapshot();
    let facts = NameServerFacts { unknown_settings: mistyped(), ..NameServerFacts::default() };
    snapshot.name_servers[0].server_state.as_mut().unwrap().facts = Some(facts);
    let found = evaluate(
        &snapshot,
        &DoctorOptions { console_unknown_settings: mistyped(), ..DoctorOptions::default() },
    );
    let subjects = Vec::from_iter(found.iter().map(|finding| finding.subject.as_str()));
    assert_eq!(subjects, ["name server ns:1", "console"]);
}

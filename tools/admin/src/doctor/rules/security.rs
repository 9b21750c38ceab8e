//! Rules about a server that is open beside secured ones, or accepts an old password. A cluster that is open throughout is taken to
//! be so on purpose.

use std::collections::BTreeSet;

use diagnostics::NameServerFacts;

use super::replication::is_rolling;
use super::{Exam, name_servers};
use crate::doctor::finding::Severity::{Note, Warning};
use crate::doctor::finding::Subject;
use crate::doctor::snapshot::{Broker, Process};
use crate::doctor::words::list;

const RULE: &str = "security-differs";

/// One way in which a server is secured.
struct Protection {
    /// What a server does without it.
    lack: &'static str,
    /// Any of these keys turns it on, with this value.
    keys: &'static [&'static str],
    value: &'static str,
}

const AUTHENTICATION: Protection =
    Protection { lack: "needs no password", keys: &["authenticationEnabled", "aclEnable"], value: "true" };
const AUTHORIZATION: Protection =
    Protection { lack: "checks no permissions", keys: &["authorizationEnabled", "aclEnable"], value: "true" };
const TLS: Protection =
    Protection { lack: "serves clients without TLS", keys: &["tls.server.mode"], value: "enforcing" };

impl Protection {
    /// `None` if that is unknown. `settings-differ` compares the other replicas with the leader.
    fn is_on(&self, broker: &Broker) -> Option<bool> {
        let leader = broker.leader().filter(|leader| !leader.is_without_diagnostics)?;
        Some(self.keys.iter().any(|key| leader.settings.get(*key).is_some_and(|value| value == self.value)))
    }

    fn advice(&self) -> String {
        format!(
            "give it the security settings of the others, with {}={}, and restart it.",
            self.keys[0], self.value
        )
    }
}

pub(super) fn check(exam: &mut Exam<'_>) {
    among_name_servers(exam, &AUTHENTICATION, |facts| facts.requires_authentication);
    among_name_servers(exam, &TLS, |facts| facts.requires_tls);
    open_routes(exam);
    old_passwords_of_name_servers(exam);
    for broker in &exam.snapshot.brokers {
        open_raft_ports(exam, broker);
        old_passwords_of_brokers(exam, broker);
    }
    for cluster in BTreeSet::from_iter(exam.snapshot.brokers.iter().map(|broker| &broker.cluster)) {
        for protection in [&AUTHENTICATION, &AUTHORIZATION, &TLS] {
            among_brokers(exam, cluster, protection);
        }
    }
}

fn among_name_servers(exam: &mut Exam<'_>, protection: &Protection, is_on: fn(&NameServerFacts) -> bool) {
    let (secured, open): (Vec<_>, Vec<_>) =
        exam.snapshot.name_server_facts().partition(|(_, facts)| is_on(facts));
    for (address, _) in open.iter().filter(|_| !secured.is_empty()) {
        let summary =
            format!("{}, unlike {}", protection.lack, list(secured.iter().map(|(address, _)| address)));
        exam.add(Warning, RULE, name_servers::subject(address), summary).advice(protection.advice());
    }
}

/// RocketMQ's name servers have no authentication, so this is usual in a cluster that has moved from there.
fn open_routes(exam: &mut Exam<'_>) {
    let snapshot = exam.snapshot;
    let open = snapshot.name_server_facts().filter(|(_, facts)| !facts.requires_authentication);
    if open.count() == snapshot.name_servers.len()
        && snapshot.brokers.iter().any(|broker| AUTHENTICATION.is_on(broker) == Some(true))
    {
        let summary =
            "the name servers need no password, unlike the brokers, so any client may change routes";
        exam.add(Note, RULE, Subject::default(), summary)
            .advice("set authenticationEnabled=true on the name servers, as SECURITY.md describes.");
    }
}

/// The doctor's own password is known to be the current one if a broker has checked and accepted it.
fn old_passwords_of_name_servers(exam: &mut Exam<'_>) {
    let snapshot = exam.snapshot;
    if !snapshot.brokers.iter().any(|broker| broker.setting("authenticationEnabled") == Some(true)) {
        return;
    }
    for (address, facts) in snapshot.name_server_facts() {
        if let Some(key) = &facts.key_with_other_password {
            let summary = format!("accepts another password than the brokers do, for the user in its {key}");
            exam.add(Warning, "old-password", name_servers::subject(address), summary).advice(
                "put the current password into that key on its machine, and restart the name server.",
            );
        }
    }
}

fn old_passwords_of_brokers(exam: &mut Exam<'_>, broker: &Broker) {
    let differs =
        |process: &&Process| process.diagnostics.as_ref().is_some_and(|known| known.inner_password_differs);
    let titles = Vec::from_iter(broker.processes.iter().filter(differs).map(Process::title));
    if !titles.is_empty() {
        let summary = format!("the brokers' own user has two valid passwords at {}", list(titles));
        // A change of this password takes three rolling restarts.
        let severity = Warning.once(!is_rolling(exam, broker));
        exam.add(severity, "old-password", Subject::broker(&broker.name), summary)
            .evidence("a password in innerClientAuthenticationCredentials differs from the stored one")
            .advice("finish the change of the password as docs/operate/keys.md says, or store it with mqadmin updateUser.");
    }
}

/// Such a replica still takes part in its group, so nothing else shows the mistake. The paths themselves may differ.
fn open_raft_ports(exam: &mut Exam<'_>, broker: &Broker) {
    const KEY: &str = "tls.replication.trustCertPath";
    let replicas = broker.processes.iter().filter(|one| one.raft.is_some() && one.settings.contains_key(KEY));
    let (open, secured): (Vec<_>, Vec<_>) = replicas.partition(|one| one.settings[KEY].is_empty());
    if open.is_empty() || secured.is_empty() {
        return;
    }
    let summary = format!(
        "the Raft port of {} needs no broker's certificate, unlike those of the other replicas",
        list(open.iter().map(|one| one.title()))
    );
    let severity = Warning.once(!is_rolling(exam, broker));
    exam.add(severity, RULE, Subject::broker(&broker.name), summary)
        .advice(format!("set {KEY} there, and restart the broker."));
}

fn among_brokers(exam: &mut Exam<'_>, cluster: &str, protection: &Protection) {
    let brokers = exam.snapshot.brokers.iter().filter(|broker| broker.cluster == cluster);
    let secured = Vec::from_iter(brokers.clone().filter(|broker| protection.is_on(broker) == Some(true)));
    let severity = Warning.once(!secured.iter().any(|broker| is_rolling(exam, broker)));
    for broker in brokers.filter(|broker| !secured.is_empty() && protection.is_on(broker) == Some(false)) {
        let summary =
            format!("{}, unlike {}", protection.lack, list(secured.iter().map(|broker| &broker.name)));
        exam.add(severity, RULE, Subject::broker(&broker.name), summary).advice(protection.advice());
    }
}

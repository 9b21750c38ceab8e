//! The script `apply` keeps its order and its progress. `testing/trials/try-handbook` runs it on machines.

use std::fs;
use std::process::Command;

use super::{HOSTS, Workstation, assert_in_order};
use crate::terminal::Ended;

/// Records each call, and fails those that match `$FAILING`.
const SSH: &str =
    r#"ssh() { cat > /dev/null; echo "$*" >> ../calls; [[ $* != *$FAILING* ]]; }; export -f ssh"#;

impl Workstation {
    /// Returns the calls of `ssh` too.
    fn apply(&self, options: &str, failing: Option<&str>) -> (Ended, String) {
        fs::write(self.path("../calls"), "").unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{SSH}; cluster/apply {options}")])
            .env("FAILING", failing.unwrap_or("no call"));
        let output = bash.current_dir(self.0.path()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let ended = Ended {
            code: output.status.code().unwrap(),
            out: text(output.stdout),
            errors: text(output.stderr),
        };
        (ended, self.read("../calls"))
    }

    pub(super) fn finish(&self) {
        let (ended, calls) = self.apply("--done all", None);
        assert!(ended.code == 0 && calls.is_empty(), "{ended:?}");
    }

    fn running() -> Self {
        let workstation = Self::with_cluster(HOSTS);
        workstation.finish();
        workstation
    }
}

#[test]
fn nothing_changes_without_consent_or_while_a_machine_fails_its_check() {
    let workstation = Workstation::with_cluster(HOSTS);
    for (options, code) in [("--dry-run --yes", 0), ("", 1), ("<<< n", 1)] {
        let (ended, calls) = workstation.apply(options, None);
        assert!(ended.code == code && ended.out.contains("/install") && calls.is_empty(), "{ended:?}");
    }
    let (ended, calls) = workstation.apply("<<< y", Some("mq2"));
    assert!(ended.code == 1 && ended.errors.contains("failed on mq2"), "{ended:?}");
    assert_eq!(calls.matches("ConnectTimeout").count(), 3, "one check of each machine: {calls}");
}

#[test]
fn a_run_stops_for_a_person_and_at_a_failure_and_continues_there() {
    let workstation = Workstation::running();
    workstation.init("--groups 2");
    let (ended, _) = workstation.apply("--yes", None);
    assert!(ended.code == 3 && ended.errors.contains("--done 1"), "{ended:?}");
    let (ended, calls) = workstation.apply("--yes --done 1", Some("mq1/restart"));
    assert!(ended.errors.contains("failed on mq1: restart") && !calls.contains("mq2/restart"), "{ended:?}");
    let (ended, calls) = workstation.apply("--yes", None);
    assert!(ended.code == 0 && !calls.contains("mq0/restart"), "{ended:?}");
    assert_in_order(&calls, &["mq1/restart", "mq2/restart", "addBroker"]);
    assert_eq!(workstation.apply("--yes", None).1, "");
    assert!(!workstation.init("").out.contains("addBroker"));
}

#[test]
fn a_later_run_keeps_unfinished_steps_and_needs_no_replaced_machine() {
    let workstation = Workstation::running();
    workstation.edit("secrets/passwords.properties", "admin=", "admin=changed");
    for options in ["--groups 2", "--hosts mq0,mq1,mq3", "--hosts mq0,mq1,mq4", ""] {
        workstation.init(options);
    }
    let (ended, calls) = workstation.apply("--yes --done 1", Some("mq[23]"));
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_in_order(
        &calls,
        &[
            "--password admin",
            "broker-a -i n4",
            "broker-a -i n2",
            "broker-a -i n3",
            "mq0/restart",
            "addBroker",
        ],
    );
    assert!(
        workstation
            .settings("secrets/passwords.properties")
            .iter()
            .all(|(_, password)| !calls.contains(password))
    );
}

#[test]
fn a_round_of_changing_the_authority_waits_for_the_last_one() {
    let workstation = Workstation::running();
    workstation.take_certificates_of(&Workstation::with_cluster(HOSTS));
    workstation.init("--certificates own");
    workstation.assert_refused("--certificates own", "first run cluster/apply");
    workstation.finish();
    workstation.init("--certificates own");
}

#[test]
fn the_postponed_steps_of_release_0_7_are_kept() {
    let workstation = Workstation::of_release("0.7.0", "virtual-ip");
    fs::write(workstation.path(".postponed-steps"), "mqadmin removeReplica -i n7\n").unwrap();
    workstation.init("");
    let (ended, _) = workstation.apply("--yes", None);
    assert!(ended.code == 3 && ended.out.contains("-i n7"), "{ended:?}");
}

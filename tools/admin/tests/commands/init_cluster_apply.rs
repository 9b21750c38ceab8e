//! The `apply` script runs its steps in order and resumes where it stopped. `testing/trials/try-handbook` runs it on
//! real hosts.

use std::fs;
use std::process::Command;

use super::{HOSTS, Workstation, assert_in_order};
use crate::cli_fixture::CommandOutput;

/// A stub `ssh` that records each call with its commands. Calls that match `$FAILING` exit with `$STATUS`.
const SSH_STUB: &str = r#"ssh() {
    read -r -d '' text; cat > /dev/null; echo "$* $text" >> ../calls; [[ "$* $text" != *$FAILING* ]] || return "${STATUS:-1}"
}; export -f ssh"#;

impl Workstation {
    /// Runs `apply`, and returns its output and its `ssh` calls.
    pub(super) fn apply(&self, options: &str, failing: Option<&str>) -> (CommandOutput, String) {
        self.apply_with_status(options, failing, 1)
    }

    fn apply_with_status(&self, options: &str, failing: Option<&str>, status: u8) -> (CommandOutput, String) {
        fs::write(self.path("../calls"), "").unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{SSH_STUB}; cluster/apply {options}")])
            .env("STATUS", status.to_string())
            .env("FAILING", failing.unwrap_or("no call"));
        let output = bash.current_dir(self.0.path()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        let output = CommandOutput {
            code: output.status.code().unwrap(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        };
        (output, self.read("../calls"))
    }

    pub(super) fn mark_steps_done(&self) {
        let (output, calls) = self.apply("--done all", None);
        assert!(output.code == 0 && calls.is_empty(), "{output:?}");
    }

    fn running() -> Self {
        let workstation = Self::with_cluster(HOSTS);
        workstation.mark_steps_done();
        workstation
    }
}

#[test]
fn nothing_changes_without_consent_or_while_a_machine_fails_its_check() {
    let workstation = Workstation::with_cluster(HOSTS);
    for (options, code) in [("--dry-run --yes", 0), ("", 1), ("<<< n", 1)] {
        let (output, calls) = workstation.apply(options, None);
        assert!(output.code == code && output.stdout.contains("/install") && calls.is_empty(), "{output:?}");
    }
    let (output, calls) = workstation.apply("<<< y", Some("mq2"));
    assert!(output.code == 1 && output.stderr.contains("failed on mq2"), "{output:?}");
    assert_eq!(calls.matches("ConnectTimeout").count(), 3, "one check of each machine: {calls}");
}

#[test]
fn a_run_stops_for_a_person_and_at_a_failure_and_continues_there() {
    let workstation = Workstation::running();
    workstation.init("--groups 2");
    let (output, _) = workstation.apply("--yes", None);
    assert!(output.code == 3 && output.stderr.contains("--done 1"), "{output:?}");
    let (output, calls) = workstation.apply("--yes --done 1", Some("mq1/restart"));
    assert!(output.stderr.contains("failed on mq1: restart") && !calls.contains("mq2/restart"), "{output:?}");
    let (output, calls) = workstation.apply("--yes", None);
    assert!(output.code == 0 && !output.stdout.contains("on mq0: restart mqbroker"), "{output:?}");
    assert_in_order(&calls, &["mq1/restart", "mq2/restart", "addBroker"]);
    assert_eq!(workstation.apply("--yes", None).1, "");
    assert!(!workstation.init("").stdout.contains("addBroker"));
}

#[test]
fn a_machine_that_is_off_keeps_no_other_from_its_certificate() {
    let workstation = Workstation::running();
    workstation.init("");
    assert!(workstation.apply("--yes", Some("mq1")).0.stderr.contains("--certificates-only"));
    let (output, calls) = workstation.apply("--yes --certificates-only", Some("mq1"));
    assert!(output.code == 1 && output.stderr.contains("failed on mq1."), "{output:?}");
    assert_in_order(&calls, &["~/mq0/install --certificates-only", "~/mq2/install --certificates-only"]);
    assert_eq!(workstation.apply("--yes --certificates-only", None).0.code, 0);
}

#[test]
fn an_upgrade_checks_all_machines_first_and_stops_at_the_first_that_fails() {
    let workstation = Workstation::running();
    fs::write(workstation.path("../new.deb"), "").unwrap();
    let upgrade = |failing, status| {
        let (output, calls) = workstation.apply_with_status("--yes --package new.deb", failing, status);
        assert!(!calls.contains("finalize"), "{calls}");
        let upgraded = calls.lines().filter_map(|call| call.split_once("/package; rm ")?.1.split('/').next());
        (output.code, Vec::from_iter(upgraded).join(" "))
    };
    assert_eq!(upgrade(Some("mq2/package --check"), 1), (1, String::new()));
    // A lost machine was replaced under the same host name, and is not a voter yet.
    assert_eq!(upgrade(Some("mq2 *waitForReplica --others"), 1), (1, String::new()));
    assert_eq!(upgrade(Some("rm mq1/package"), 1), (1, "mq0 mq1".to_owned()));
    // The broker on mq1 is still down, so mq1 goes first: no other broker could restart safely.
    assert_eq!(upgrade(Some("mq1/package --check"), 4), (0, "mq1 mq0 mq2".to_owned()));
    assert_eq!(upgrade(None, 1), (0, "mq0 mq1 mq2".to_owned()));
}

#[test]
fn an_upgrade_contacts_no_machine_until_a_change_that_it_needs_is_finished() {
    for change in ["", "--hosts mq0,mq1,mq3", "--groups 3", "--remove-group broker-b"] {
        let workstation = Workstation::with_cluster(&format!("{HOSTS} --groups 2"));
        workstation.mark_steps_done();
        fs::write(workstation.path("../new.deb"), "").unwrap();
        if change.is_empty() {
            workstation.edit("secrets/passwords.properties", "admin=", "admin=changed");
        }
        workstation.init(change);
        let (output, calls) = workstation.apply("--yes --package new.deb", None);
        assert!(
            output.code == 1 && output.stderr.contains("without --package") && calls.is_empty(),
            "{output:?}"
        );
        workstation.mark_steps_done();
        assert_eq!(workstation.apply("--yes --package new.deb", None).0.code, 0);
        workstation.init("");
        assert_eq!(workstation.apply("--yes --package new.deb", None).0.code, 0);
    }
}

#[test]
fn a_restart_that_is_declined_stays_open() {
    let workstation = Workstation::running();
    workstation.init("");
    let (output, calls) = workstation.apply("--yes --no-restart", None);
    assert!(output.code == 0 && output.stdout.contains("The next cluster/apply restarts"), "{output:?}");
    assert_eq!((calls.matches("/restart\n").count(), calls.matches("/restart --pending").count()), (0, 3));
    assert_in_order(
        &workstation.apply("--yes", None).1,
        &["mq0/restart\n", "mq1/restart\n", "mq2/restart\n"],
    );
    assert_eq!(workstation.apply("--yes", None).1, "");
}

#[test]
fn a_round_of_changing_the_authority_waits_for_the_last_one() {
    let workstation = Workstation::running();
    workstation.copy_certificates_from(&Workstation::with_cluster(HOSTS));
    workstation.init("--certificates own");
    workstation.assert_refused("--certificates own", "first run cluster/apply");
    workstation.mark_steps_done();
    workstation.init("--certificates own");
}

#[test]
fn the_postponed_steps_of_release_0_7_are_kept() {
    let workstation = Workstation::from_release("0.7.0", "virtual-ip");
    fs::write(workstation.path(".postponed-steps"), "mqadmin removeReplica -i n7\n").unwrap();
    workstation.init("");
    let (output, _) = workstation.apply("--yes", None);
    assert!(output.code == 3 && output.stdout.contains("-i n7"), "{output:?}");
}

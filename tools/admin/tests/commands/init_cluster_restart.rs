//! The `install` script records the settings that a running broker has not applied, and `restart` applies them.

use std::fs;

use super::{BROKER_A, HOSTS, Workstation, assert_in_order};

/// The file `pid` holds the broker's process id. The script `log` simulates how the Raft log rewrites the broker's
/// configuration at startup.
const MACHINE_STUBS: &str = r#"
    systemctl() { case $1 in show) cat pid ;; restart) echo restarted; echo $(($(cat pid) + 1)) > pid; . ./log ;; esac; }
    mqbroker() { cat "$2"; }; mqadmin() { echo "mqadmin $*" >&2; [[ $* != *--others* || ! -e needed ]]; }
    ./start() { :; }; put() { install -D "$1" "$2"; }"#;

impl Workstation {
    fn with_running_broker() -> Self {
        let workstation = Self::with_cluster(HOSTS);
        workstation.shell("cp -R cluster/mq0 machine; mkdir machine/run; touch mark log; echo 7 > pid");
        workstation
    }

    /// Installs the cluster directory's files without merging.
    fn put_files(&self) {
        self.shell("mkdir -p staged/machine; cp -R cluster/mq0/etc staged/machine");
        let install = self.read("mq0/install").replace("/run/", "machine/run/").replace("'/%P", "'./%P");
        let (functions, _) = install.split_once("\narchive=''").unwrap();
        let (succeeded, printed) =
            self.run_script(functions, &format!("{MACHINE_STUBS}; mark=mark work=staged/ put_staged"), &[]);
        assert!(succeeded, "{printed}");
    }

    fn restart_script(&self) -> String {
        self.read("mq0/restart").replace("/run/", "machine/run/").replace("/etc/", "machine/etc/")
    }

    fn restart(&self, words: &[&str]) -> (bool, String) {
        self.run_script(MACHINE_STUBS, &self.restart_script(), words)
    }

    fn restarts(&self, words: &[&str]) -> bool {
        let (succeeded, printed) = self.restart(words);
        assert!(succeeded, "{printed}");
        printed.contains("restarted")
    }
}

#[test]
fn a_broker_restarts_once_and_only_for_a_setting_that_it_has_not_applied() {
    for (file, from, to, is_needed) in [
        (BROKER_A, "TopicEnable=false", "TopicEnable=true", true),
        (BROKER_A, "autoCreateTopicEnable=false", "", true),
        (BROKER_A, "LeaderIds=n0", "LeaderIds=n1", true),
        ("mq0/etc/default/mqbroker", "SelfId=n0", "SelfId=n0 --set regionId=a", true),
        ("mq0/etc/rocketmq/tls.properties", "=enforcing", "=permissive", true),
        (BROKER_A, "# A send", "# Each send", false),
        (BROKER_A, "\n", "\r\n  ", false),
        (BROKER_A, "n2-mq2", "n3-mq3", false),
        (BROKER_A, r#""password":""#, r#""password":"new"#, false),
        ("mq0/etc/trireme/namesrv.conf", "DISABLE", "PROM", false),
    ] {
        let workstation = Workstation::with_running_broker();
        workstation.edit(file, from, to);
        for is_needed in [is_needed, false] {
            workstation.put_files();
            assert_eq!(workstation.restarts(&[]), is_needed, "{file}: {to}");
        }
    }
}

#[test]
fn a_broker_keeps_running_if_it_has_the_setting_already_or_its_raft_group_needs_it() {
    let workstation = Workstation::with_running_broker();
    let edit = |from, to| {
        workstation.edit(BROKER_A, from, to);
        workstation.put_files();
    };
    edit("mq2:9876", "mq3:9876");
    assert!(!workstation.restarts(&["namesrvAddr"]) && !workstation.restarts(&[]));
    edit("mq3:9876", "mq4:9876");
    workstation.shell("touch needed");
    let (succeeded, printed) = workstation.restart(&[]);
    assert!(!succeeded && !printed.contains("restarted"), "{printed}");
    // The operator has restarted the broker manually.
    workstation.shell("rm needed; echo 70 > pid");
    assert!(!workstation.restarts(&[]));
}

#[test]
fn pending_settings_are_named_without_their_values() {
    let workstation = Workstation::with_running_broker();
    assert_eq!(workstation.restart(&["--pending"]), (true, String::new()));
    for line in ["fileReservedTime = 168", "tieredStoreToken=\\\n  secret"] {
        workstation.edit(BROKER_A, "autoCreate", &format!("{line}\nautoCreate"));
        workstation.put_files();
    }
    let (succeeded, printed) = workstation.restart(&["--pending"]);
    assert!(succeeded && !printed.contains("restarted") && !printed.contains("secret"), "{printed}");
    let keys = " fileReservedTime tieredStoreToken\n";
    assert_in_order(&printed, &["mq0 needs a restart", keys, "PENDING_SETTINGS -k n0-mq0 -v 1", keys]);
    assert!(workstation.restarts(&[]));
}

#[test]
fn an_edit_replaces_the_value_with_which_the_raft_group_overrides_it() {
    let workstation = Workstation::with_running_broker();
    workstation.edit(BROKER_A, "TopicEnable=false", "TopicEnable=true\nfileReservedTime=168");
    workstation.put_files();
    workstation.shell("echo sed -i s/Time=168/Time=96/ machine/etc/trireme/broker-a.conf > log");
    let (_, printed) = workstation.restart(&[]);
    assert_in_order(&printed, &["restarted", "updateBrokerConfig -b broker-a -k fileReservedTime -v 168"]);
    assert!(!printed.contains("autoCreate"), "{printed}");
}

#[test]
fn a_key_that_leaves_the_file_keeps_the_value_of_its_raft_group() {
    let workstation = Workstation::with_running_broker();
    let line = "echo fileReservedTime=720 >> machine/etc/trireme/broker-a.conf";
    workstation.shell(&format!("{line}; echo '{line}' > log"));
    workstation.put_files();
    let (succeeded, printed) = workstation.restart(&[]);
    assert!(succeeded && !printed.contains("updateBrokerConfig"), "{printed}");
}

#[test]
fn a_file_that_the_operator_corrects_meanwhile_changes_no_other_replica() {
    let workstation = Workstation::with_running_broker();
    workstation.edit(BROKER_A, "TopicEnable=false", "TopicEnable=false\nbindAddress=127.0.0.1");
    workstation.put_files();
    let repair =
        "mqadmin() { echo $* >&2; sed -i /bindAddress/d machine/etc/trireme/broker-a.conf; echo 70 > pid; }";
    fs::write(workstation.0.path().join("log"), repair).unwrap();
    let (succeeded, printed) = workstation.restart(&[]);
    assert!(
        succeeded && printed.contains("restarted") && !printed.contains("updateBrokerConfig"),
        "{printed}"
    );
}

#[test]
fn a_restart_fails_if_no_name_server_lists_the_broker_any_more() {
    for (port, is_listed) in [(9875, false), (9877, true)] {
        let workstation = Workstation::with_running_broker();
        workstation.edit(BROKER_A, "mq0:9876", &format!("mq0:{port}"));
        workstation.put_files();
        workstation.shell(&format!("touch listed; echo '{is_listed} || rm listed' > log"));
        let functions = format!(
            "{MACHINE_STUBS}; sleep() {{ SECONDS=999; }}; mqadmin() {{ [ ! -e listed ] || echo 'a 0 mq0:10911'; }}"
        );
        let restart = || workstation.run_script(&functions, &workstation.restart_script(), &[]);
        // A rerun must fail too, so that `apply` does not continue with the next machine.
        for (succeeded, printed) in [restart(), restart()] {
            assert_eq!(
                (succeeded, printed.contains("Correct namesrvAddr")),
                (is_listed, !is_listed),
                "{printed}"
            );
        }
        workstation.shell("touch listed");
        assert!(restart().0);
    }
}

#[test]
fn the_restart_of_a_name_server_fails_until_it_serves_as_before() {
    let workstation = Workstation::with_running_broker();
    workstation.mark_steps_done();
    workstation.edit("mq0/etc/trireme/namesrv.conf", "DISABLE", "PROM");
    workstation.init("");
    let apply = workstation.read("apply").replace("/run/", "machine/run/");
    let (_, step) = apply.split_once("'restart the name server' <<'END'\n").unwrap();
    let (step, _) = step.split_once("\nEND").unwrap();
    let restart = |serves: bool| {
        let functions = format!(
            "set -e; sleep() {{ :; }}; mqnamesrv() {{ :; }}; mqadmin() {{ [ -e serving ]; }}
            systemctl() {{ if {serves}; then touch serving; else rm -f serving; fi; }}"
        );
        workstation.run_script(&functions, step, &[]).0
    };
    assert!(restart(false), "it has never served");
    assert_eq!([true, false, false, true].map(restart), [true, false, false, true]);
}

//! The `start` and `upgrade` scripts refuse to endanger a Raft group. `testing/trials/try-handbook` runs them on real
//! hosts.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::thread;

use super::{BROKER_A, HOSTS, Workstation};

impl Workstation {
    /// Runs `script` after the shell `functions` that stub the machine. Returns its success and its output.
    pub(super) fn run_script(&self, functions: &str, script: &str, words: &[&str]) -> (bool, String) {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("exec 2>&1; {functions}\n{script}"), "script"]).args(words);
        let output = bash.current_dir(self.0.path()).env("HOME", self.0.path()).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }

    /// The `start` script, adapted to a store with or without a log, and to a mock peer that responds to probes with
    /// `status`.
    fn start_script(&self, has_log: bool, status: u16) -> String {
        fs::create_dir_all(self.path("../broker-a/commitlog")).unwrap();
        if has_log {
            fs::write(self.path("../broker-a/commitlog/0"), "").unwrap();
        }
        let peer = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = peer.local_addr().unwrap().to_string();
        thread::spawn(move || {
            for mut connection in peer.incoming().flatten() {
                BufReader::new(&connection).lines().map_while(Result::ok).find(String::is_empty);
                let _ = write!(connection, "HTTP/1.0 {status} \r\n\r\n");
            }
        });
        let script = self.read("mq0/start").replace("/var/lib/trireme", ".");
        script.replace("mq0:10911 mq1:10911 mq2:10911", &address).replace("timeout 3", "")
    }

    /// Writes the file `archive`, whose programs only print this release.
    fn pack_archive(&self, release: &str) {
        fs::create_dir_all(self.path("../trireme/lib/trireme")).unwrap();
        for program in ["mqbroker", "mqnamesrv", "mqadmin"] {
            let path = self.path(&format!("../trireme/lib/trireme/{program}"));
            fs::write(&path, format!("#!/bin/sh\necho mqbroker {release}\n")).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        self.shell("tar -czf archive trireme");
    }

    /// Checks the archive on a machine that has the `installed` release. `replicas` lists the Raft group and group
    /// version of each responding replica. The error is the script's output.
    fn check_upgrade(&self, installed: &str, runs: bool, replicas: &[(&str, u32)]) -> Result<(), String> {
        let status = |(group, version): &(&str, u32)| {
            format!(
                "#Replica\tn0 (mq0:10911)\n#Group\t{group}\n#GroupVersion\t{version}, this replica supports 8\n\n"
            )
        };
        fs::write(self.path("../status"), String::from_iter(replicas.iter().map(status))).unwrap();
        // The stub `mqadmin` fails, as the real one does when any replica is unreachable.
        let functions = format!(
            "readlink() {{ echo /opt/trireme/bin/mqbroker; }}; systemctl() {{ [ $1 != is-active ] || {runs}; }}; ./start() {{ :; }}
            mqbroker() {{ echo mqbroker {installed}; }}; mqadmin() {{ cat status; false; }}"
        );
        let upgrade = self.read("mq0/upgrade").replace("/etc/default/mqbroker", "/dev/null");
        let (succeeded, printed) = self.run_script(&functions, &upgrade, &["archive", "--check"]);
        if succeeded { Ok(()) } else { Err(printed) }
    }
}

#[test]
fn an_empty_replica_starts_only_if_its_raft_group_is_new_or_serves() {
    // The stub `sleep` makes the script time out after one attempt.
    let functions = r#"systemctl() { [ "$1" != is-active ] && echo "$*"; }; sleep() { SECONDS=99; }"#;
    for (has_run, has_log, status, starts) in [
        (false, false, 503, true),
        (true, true, 503, true),
        (true, false, 200, true),
        (true, false, 503, false),
    ] {
        let workstation = Workstation::with_cluster(HOSTS);
        if has_run {
            workstation.mark_steps_done();
        }
        workstation.init("");
        let script = workstation.start_script(has_log, status);
        let (succeeded, printed) = workstation.run_script(functions, &script, &[]);
        assert_eq!((succeeded, printed.contains("enable --now mqbroker")), (starts, starts), "{printed}");
        assert!(
            printed.contains(if starts { "Starting mqbroker" } else { "broker-a has run before" }),
            "{printed}"
        );
    }
}

#[test]
fn a_raft_group_that_returns_after_its_removal_counts_as_one_that_has_run() {
    let workstation = Workstation::with_cluster(&format!("{HOSTS} --groups 2"));
    workstation.mark_steps_done();
    workstation.init("--remove-group broker-b");
    workstation.mark_steps_done();
    workstation.init("--broker-names broker-a,broker-b,broker-c");
    let script = workstation.read("mq0/start");
    assert!(
        script.contains("\nbroker-b /var/lib/trireme/broker-b ") && !script.contains("broker-c"),
        "{script}"
    );
}

#[test]
fn a_rolling_upgrade_starts_at_release_0_11() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.pack_archive("0.12.0");
    for installed in ["0.9.0", "0.10.0", "0.10.0 0123456789ab"] {
        let refusal = workstation.check_upgrade(installed, true, &[("broker-a", 8)]).unwrap_err();
        assert!(refusal.contains("First run apply --package with release 0.11.0"), "{refusal}");
    }

    // A resumed upgrade finds the new release on some machines. A new replica shows version 1, and a classic broker none.
    for installed in ["0.11.0", "0.11.0 0123456789ab", "0.12.0"] {
        for replicas in [&[("broker-a", 8)][..], &[("broker-a", 1), ("broker-a", 8), ("broker-a", 1)], &[]] {
            assert_eq!(
                workstation.check_upgrade(installed, true, replicas),
                Ok(()),
                "{installed} {replicas:?}"
            );
        }
    }
}

#[test]
fn an_older_cluster_takes_release_0_11_while_it_runs_and_a_later_one_when_it_is_stopped() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.pack_archive("0.11.0");
    assert_eq!(workstation.check_upgrade("0.10.0", true, &[("broker-a", 8)]), Ok(()));
    let refusal = workstation.check_upgrade("0.9.0", true, &[("broker-a", 7)]).unwrap_err();
    assert!(refusal.contains("starts at 0.10.0"), "{refusal}");
    let refusal = workstation.check_upgrade("0.10.0", true, &[("broker-a", 8), ("broker-b", 7)]).unwrap_err();
    assert!(refusal.contains("broker-b has group version 7"), "{refusal}");
    assert!(refusal.contains("mqadmin finalizeUpgrade -c DefaultCluster"), "{refusal}");
    workstation.pack_archive("0.12.0");
    assert_eq!(workstation.check_upgrade("0.9.0", false, &[]), Ok(()));
}

#[test]
fn a_rollback_ends_at_release_0_11_and_needs_a_group_version_that_it_reads() {
    let workstation = Workstation::with_cluster(HOSTS);
    for (installed, package, version, refusal) in [
        ("0.12.0", "0.11.0", 8, None),
        ("0.12.1", "0.12.0", 8, None),
        ("0.12.0", "0.11.0", 9, Some("finalized")),
        ("0.11.0", "0.10.0", 8, Some("only release 0.11.0 and later")),
    ] {
        workstation.pack_archive(package);
        let checked = workstation.check_upgrade(installed, true, &[("broker-a", 8), ("broker-b", version)]);
        match refusal {
            Some(reason) => {
                assert!(checked.as_ref().is_err_and(|printed| printed.contains(reason)), "{checked:?}")
            }
            None => assert_eq!(checked, Ok(()), "{package}"),
        }
    }
}

#[test]
fn no_files_are_installed_for_programs_before_release_0_11() {
    let workstation = Workstation::with_cluster(HOSTS);
    let install = workstation.read("mq0/install");
    let (functions, _) = install.split_once("\narchive=''").unwrap();
    for (release, certificates_only, is_accepted) in [
        ("0.9.0", false, false),
        ("0.9.0", true, true),
        ("0.10.0", false, false),
        ("0.11.0 0123456789ab", false, true),
    ] {
        workstation.pack_archive(release);
        let script =
            format!("programs=trireme/lib/trireme certificates_only={certificates_only}; check_release");
        let (succeeded, printed) = workstation.run_script(functions, &script, &[]);
        assert_eq!(
            (succeeded, printed.contains("need release 0.11.0")),
            (is_accepted, !is_accepted),
            "{release}: {printed}"
        );
    }
}

/// An upgrade starts stopped brokers itself, without the `start` script.
#[test]
fn an_upgrade_starts_no_empty_replica_of_a_raft_group_that_has_run_and_is_down() {
    let functions = "readlink() { echo /opt/trireme/bin/mqbroker; }; systemctl() { :; }; mqbroker() { echo mqbroker 0.11.0; }
        sleep() { SECONDS=99; }; ./start() { (. ./start.sh); }";
    for (has_log, status, is_accepted) in [(true, 503, true), (false, 200, true), (false, 503, false)] {
        let workstation = Workstation::with_cluster(HOSTS);
        workstation.mark_steps_done();
        workstation.init("");
        workstation.pack_archive("0.12.0");
        fs::write(workstation.path("../start.sh"), workstation.start_script(has_log, status)).unwrap();
        let upgrade = workstation.read("mq0/upgrade").replace("/etc/default/mqbroker", "/dev/null");
        let (succeeded, printed) = workstation.run_script(functions, &upgrade, &["archive", "--check"]);
        assert_eq!(
            (succeeded, printed.contains("broker-a has run before")),
            (is_accepted, !is_accepted),
            "{printed}"
        );
    }
}

#[test]
#[cfg(target_os = "linux")]
fn the_steps_that_release_0_8_has_recorded_on_a_machine_get_their_ids() {
    let workstation = Workstation::with_cluster(HOSTS);
    let recorded = "id=7 from the workstation, create the user and the topic of the examples\nid=7 start the console\n\
        id=7 copy the users, topics and consumer groups to broker-b, and open it\nid=7 open-broker-c\n";
    fs::write(workstation.path("../steps"), recorded).unwrap();
    let install = workstation.read("mq0/install");
    let (functions, _) = install.split_once("\narchive=''").unwrap();
    assert!(workstation.run_script(functions, "bases=.; migrate_steps", &[]).0);
    assert_eq!(
        workstation.read("../steps"),
        "id=7 example\nid=7 console-mq0\nid=7 open-broker-b\nid=7 open-broker-c\n"
    );
}

#[test]
fn an_empty_replica_looks_for_its_raft_group_at_an_edited_port() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.mark_steps_done();
    workstation.edit("mq1/etc/trireme/broker-a.conf", "listenPort=10911", "listenPort=12911");
    workstation.init("");
    assert!(workstation.read("mq0/start").contains(" mq0:10911 mq1:12911 mq2:10911'"));
}

impl Workstation {
    /// Installs the files of `mq0` in `machine`, then sets the brokers' password in `cluster`. Returns the former
    /// password.
    fn change_brokers_password(&self, password: &str) -> String {
        self.shell("mkdir -p machine/run machine/var/lib/trireme-install");
        self.shell("cp -r cluster/mq0/etc machine && touch machine/etc/default/trireme-installed");
        self.shell("cp -r machine/etc machine/var/lib/trireme-install");
        let former = self.settings("secrets/passwords.properties").remove("broker").unwrap();
        self.edit("secrets/passwords.properties", &former, password);
        self.init("");
        fs::write(self.path("mq0/restart"), "#!/bin/sh\necho restarted; rm machine/run/trireme-outdated\n")
            .unwrap();
        former
    }

    /// Runs one round of the password rotation. The `mqadmin` command named by `failing` fails.
    fn run_round(&self, round: &str, failing: &str) -> (bool, String) {
        let functions = format!(
            r#"systemctl() {{ :; }}; sleep() {{ SECONDS=999; }}; dirname() {{ echo cluster/mq0; }}
            mqadmin() {{ [ "$1" != "{failing}" ]; }}"#
        );
        let script = self
            .read("mq0/broker-password")
            .replace(" /etc/", " machine/etc/")
            .replace("=/run/", "=machine/run/");
        self.run_script(&functions, &script.replace(" in {,/var", " in machine{,/var"), &[round])
    }

    fn assert_brokers_passwords(&self, passwords: &str) {
        for file in [
            "etc/trireme/namesrv.conf",
            BROKER_A.trim_start_matches("mq0/"),
            "var/lib/trireme-install/etc/trireme/broker-a.conf",
        ] {
            let text = self.read(&format!("../machine/{file}"));
            assert!(
                text.contains(&format!(r#"{{"accessKey":"broker","secretKey":{passwords}}}"#)),
                "{file}: {text}"
            );
        }
    }
}

#[test]
fn each_round_of_the_brokers_password_restarts_a_machine_once() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.mark_steps_done();
    let new = "a&/%s*$b";
    let former = workstation.change_brokers_password(new);
    let rounds = [
        ("accept", format!(r#""{former}","otherSecretKey":"{new}""#)),
        ("sign", format!(r#""{new}","otherSecretKey":"{former}""#)),
        ("drop", format!(r#""{new}""#)),
    ];
    for (number, (round, passwords)) in rounds.iter().enumerate() {
        let (succeeded, printed) = workstation.run_round(round, "");
        assert!(succeeded && printed.contains("restarted"), "{round}: {printed}");
        // Earlier rounds must be no-ops, because another initCluster makes `apply` start over.
        for (earlier, _) in &rounds[..=number] {
            assert_eq!(workstation.run_round(earlier, ""), (true, String::new()), "{earlier} after {round}");
        }
        workstation.assert_brokers_passwords(passwords);
    }
    assert_eq!(workstation.read("../machine/etc/trireme/broker-a.conf"), workstation.read(BROKER_A));
}

#[test]
fn the_brokers_password_stays_while_a_replica_is_down_or_the_former_one_signs() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.mark_steps_done();
    let former = workstation.change_brokers_password("next");
    let assert_refused = |round: &str, failing: &str, reason: &str| {
        let (succeeded, printed) = workstation.run_round(round, failing);
        assert!(!succeeded && printed.contains(reason), "{printed}");
    };
    assert_refused("accept", "waitForReplica", "the other replicas must run");
    workstation.assert_brokers_passwords(&format!(r#""{former}""#));
    assert!(["accept", "sign", "wait"].iter().all(|round| workstation.run_round(round, "").0));
    assert_refused("wait", "updateUser", "--done broker-password-wait");
    fs::write(workstation.path("mq0/.password-of-broker"), "third\n").unwrap();
    assert_refused("accept", "", "Finish that change first");
}

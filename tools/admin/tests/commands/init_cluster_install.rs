//! `stageFiles` merges a machine's configuration key by key, and refuses a stale copy of the cluster directory.

use std::fs;
use std::process::Command;

use super::{BROKER_A, HOSTS, Workstation, paths_in};

/// The root file system of mq0 is `machine`, next to `cluster`.
const INSTALLED: &str = "../machine/etc/trireme/broker-a.conf";
const INSTALL_MARKER: &str = "../machine/etc/default/trireme-installed";

impl Workstation {
    fn installed() -> Self {
        let workstation = Self::with_cluster(HOSTS);
        workstation.install("").unwrap();
        workstation
    }

    pub(super) fn shell(&self, line: &str) {
        assert!(
            Command::new("sh").args(["-ec", line]).current_dir(self.0.path()).status().unwrap().success(),
            "{line}"
        );
    }

    /// Puts the staged files into place, as the script `install` does as root.
    fn install(&self, options: &str) -> Result<(), String> {
        let output =
            self.run(&format!("stageFiles --from cluster/mq0 --root machine --out staged {options}"));
        self.shell("mkdir -p staged machine; cp -R staged/. machine; rm -r staged");
        if output.code != 0 {
            return Err(output.stderr);
        }
        if options != "--certificates-only" {
            let history = self.settings("mq0/.history");
            let version = history.get("versions").unwrap().rsplit(' ').next().unwrap();
            let marker =
                format!("cluster {}, replica n0\nversion {version}\n", history.get("cluster").unwrap());
            fs::write(self.path(INSTALL_MARKER), marker).unwrap();
        }
        Ok(())
    }

    fn assert_machine_refuses(&self, options: &str, reason: &str) {
        let files =
            || Vec::from_iter(paths_in(&self.path("../machine")).iter().map(|path| fs::read(path).unwrap()));
        let before = files();
        let error = self.install(options).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert_eq!(files(), before);
    }

    pub(super) fn append(&self, name: &str, line: &str) {
        fs::write(self.path(name), format!("{}{line}\n", self.read(name))).unwrap();
    }
}

#[test]
fn an_old_copy_is_refused_and_still_renews_the_certificates() {
    for change in ["--groups 2", "--allow-plain-clients", "--hosts mq0,mq1,mq3", ""] {
        let workstation = Workstation::installed();
        workstation.shell("cp -R cluster safe");
        if change.is_empty() {
            workstation.append(BROKER_A, "transactionCheckMax=20");
        }
        workstation.init(change);
        workstation.install("").unwrap();
        let configuration = workstation.read(INSTALLED);
        workstation.shell("rm -r cluster; mv safe cluster");
        for own_change in ["", "--groups 3", "--allow-plain-clients"] {
            workstation.init(own_change);
            workstation.assert_machine_refuses("", "--certificates-only");
            workstation.assert_machine_refuses("--overwrite", "does not descend");
        }
        workstation.install("--certificates-only").unwrap();
        assert_eq!(
            workstation.read("../machine/etc/rocketmq/server.pem"),
            workstation.read("mq0/etc/rocketmq/server.pem")
        );
        assert_eq!(workstation.read(INSTALLED), configuration);
        workstation.install("--accept-copy").unwrap();
    }
}

#[test]
fn a_copy_outlasts_renewals_and_a_machine_may_miss_versions() {
    let workstation = Workstation::installed();
    workstation.shell("cp -R cluster safe");
    workstation.init("");
    workstation.install("").unwrap();
    workstation.shell("rm -r cluster; mv safe cluster");
    workstation.init("--groups 2");
    workstation.init("--groups 3");
    workstation.install("").unwrap();
}

#[test]
fn a_certificate_from_an_old_copy_must_fit_the_address_and_the_authority() {
    let workstation = Workstation::installed();
    workstation.shell("cp -R cluster safe");
    workstation.init("--load-balancer lb");
    workstation.install("").unwrap();
    workstation.shell("rm -r cluster; mv safe cluster");
    workstation.assert_machine_refuses("--certificates-only", "clients connect to lb");
    workstation.init("--load-balancer lb");
    workstation.install("--certificates-only").unwrap();
    workstation.shell("rm -r cluster");
    workstation.init(HOSTS);
    workstation.assert_machine_refuses("--certificates-only", "does not trust");
}

#[test]
fn a_machine_of_an_earlier_release_takes_its_directory_but_no_older_copy() {
    for (release, is_old_copy) in [("0.6.0", false), ("0.7.0", false), ("0.7.0", true)] {
        let workstation = Workstation::from_release(release, "virtual-ip");
        workstation.shell("cp -R cluster/mq0 machine");
        let id = workstation.settings("cluster.properties").remove("id").unwrap();
        fs::write(workstation.path(INSTALL_MARKER), format!("cluster {id}, replica n0\n")).unwrap();
        workstation.edit(INSTALLED, "Time=72", "Time=96");
        if release == "0.7.0" {
            let last = if is_old_copy { "machine" } else { "cluster/mq0" };
            workstation.shell(&format!(
                "cp -R {last} last; mkdir -p machine/var/lib; mv last machine/var/lib/trireme-install"
            ));
        }
        workstation.init("--virtual-ip 10.0.0.8");
        if is_old_copy {
            workstation.assert_machine_refuses("", "later change of fileReservedTime");
        } else {
            workstation.install("").unwrap();
            workstation.assert_settings(
                INSTALLED,
                &[("fileReservedTime", "96"), ("raftGroupAddress", "10.0.0.8:10911")],
            );
        }
    }
}

#[test]
fn an_upgrade_removes_the_settings_that_have_become_defaults_and_keeps_the_operators_own_values() {
    for edited in [None, Some(BROKER_A), Some(INSTALLED)] {
        let workstation = Workstation::from_release("0.9.0", "virtual-ip");
        workstation.install("").unwrap();
        if let Some(file) = edited {
            workstation.edit(file, "Time=72", "Time=96");
        }
        for _ in 0..2 {
            workstation.init("");
            workstation.install("").unwrap();
            let settings = workstation.settings(INSTALLED);
            assert_eq!(settings.get("fileReservedTime"), edited.map(|_| "96"), "{edited:?}");
            assert_eq!(settings.get("filterChangeWaitSeconds"), None, "{edited:?}");
        }
    }
}

#[test]
fn blanks_line_ends_and_order_change_nothing_and_members_change_only_on_request() {
    let workstation = Workstation::installed();
    workstation.shell("mkdir -p machine/var/lib/trireme/broker-a/commitlog");
    workstation.append(INSTALLED, "sendLimits=x");
    workstation.append(BROKER_A, "timerMaxDelaySec=7");
    workstation.edit(BROKER_A, "autoCreateTopicEnable=false\n", "");
    for (name, separator) in [(INSTALLED, " = "), (BROKER_A, ":\t")] {
        let text = workstation.read(name);
        let lines = Vec::from_iter(text.lines().rev().map(|line| line.replacen('=', separator, 1)));
        fs::write(workstation.path(name), lines.join(" \r\n  ")).unwrap();
    }
    workstation.init("--hosts mq0,mq1,mq3");
    workstation.install("").unwrap();
    workstation.assert_settings(INSTALLED, &[("sendLimits", "x"), ("timerMaxDelaySec", "7")]);
    assert_eq!(workstation.settings(INSTALLED).get("autoCreateTopicEnable"), None);
    for (options, last) in [("", "n2-mq2"), ("--overwrite", "n2-mq2"), ("--members", "n3-mq3")] {
        workstation.install(options).unwrap();
        workstation.assert_settings(
            INSTALLED,
            &[("dLegerPeers", &format!("n0-mq0:40911;n1-mq1:40911;{last}:40911"))],
        );
    }
}

#[test]
fn a_machine_keeps_its_own_preferred_leader_while_that_fits_and_the_directory_has_no_new_one() {
    for (own, hosts, expected) in
        [("n1;n0", "mq0,mq1,mq3", "n1;n0"), ("n2", "mq0,mq1,mq3", "n0"), ("n1;n0", "mq0,mq1,mq3", "n1")]
    {
        let workstation = Workstation::installed();
        workstation.shell("mkdir -p machine/var/lib/trireme/broker-a/commitlog");
        workstation.edit(INSTALLED, "LeaderIds=n0", &format!("LeaderIds={own}"));
        if expected == "n1" {
            workstation.edit(BROKER_A, "LeaderIds=n0", "LeaderIds=n1");
        }
        workstation.init(&format!("--hosts {hosts}"));
        for (options, preferred) in [("", own), ("", own), ("--members", expected), ("", expected)] {
            workstation.install(options).unwrap();
            workstation.assert_settings(INSTALLED, &[("preferredLeaderIds", preferred)]);
        }
    }
}

#[test]
fn an_edited_preferred_leader_is_installed_at_once_while_the_peers_stay() {
    let workstation = Workstation::installed();
    workstation.shell("mkdir -p machine/var/lib/trireme/broker-a/commitlog");
    for (from, to) in [("n0", "n1"), ("n1", "n2")] {
        workstation.edit(BROKER_A, &format!("LeaderIds={from}"), &format!("LeaderIds={to}"));
        workstation.init("");
        workstation.install("").unwrap();
        workstation.assert_settings(INSTALLED, &[("preferredLeaderIds", to)]);
    }
}

#[test]
fn a_directory_that_prefers_a_replaced_replica_is_refused() {
    let workstation = Workstation::installed();
    workstation.edit(BROKER_A, "LeaderIds=n0", "LeaderIds=n1;n2");
    workstation.init("");
    workstation.install("").unwrap();
    workstation.init("--hosts mq0,mq1,mq3");
    for options in ["", "--members"] {
        workstation.assert_machine_refuses(options, "preferredLeaderIds names n2");
    }
}

#[test]
fn two_new_values_conflict_until_the_operator_has_chosen_either() {
    for chosen in ["20", "30"] {
        let workstation = Workstation::installed();
        workstation.append(INSTALLED, "transactionCheckMax=20");
        workstation.edit(BROKER_A, "TopicEnable=false", "TopicEnable=true\ntransactionCheckMax=30");
        for _ in 0..2 {
            assert!(workstation.install("").unwrap_err().contains("broker-a.conf.new (transactionCheckMax)"));
            workstation.assert_settings(INSTALLED, &[("autoCreateTopicEnable", "false")]);
        }
        if chosen == "20" {
            workstation.shell("rm machine/etc/trireme/broker-a.conf.new");
        } else {
            workstation.edit(INSTALLED, "Max=20", "Max=30");
        }
        for _ in 0..2 {
            workstation.install("").unwrap();
            workstation.assert_settings(
                INSTALLED,
                &[("autoCreateTopicEnable", "true"), ("transactionCheckMax", chosen)],
            );
        }
    }
}

#[test]
fn a_new_file_that_an_earlier_copy_has_left_blocks_no_merged_file() {
    let workstation = Workstation::installed();
    workstation.edit(BROKER_A, "Address=", "Address=mine:1");
    workstation.assert_needs_merge("--load-balancer lb", BROKER_A);
    workstation.assert_machine_refuses("", "broker-a.conf.new");
    workstation.edit(BROKER_A, "mine:1", "lb:10911");
    workstation.install("").unwrap();
    workstation.init("");
}

#[test]
fn the_balancer_refuses_a_port_only_if_another_program_keeps_haproxy_from_it() {
    let workstation = Workstation::with_cluster(&format!("{HOSTS} --load-balancer lb"));
    for (port, address, program, is_refused) in [
        (10911, "0.0.0.0", "nginx", true),
        (8081, "*", "java", true),
        (10911, "0.0.0.0", "haproxy", false),
        (10911, "[::]", "nginx", false),
        (443, "0.0.0.0", "nginx", false),
    ] {
        // The check is read-only, so stubs can replace root, the packages and the machine's sockets.
        let line = format!(
            r#"id() {{ echo 0; }}; hash() {{ :; }}; getent() {{ false; }}; haproxy() {{ :; }}
            ss() {{ [[ $2 != *:{port} ]] || echo 'LISTEN 0 128 {address}:{port} {address}:* users:(("{program}",pid=7,fd=3))'; }}
            . "$0" --check --accept-copy"#
        );
        let script = workstation.path("load-balancer/install");
        fs::write(&script, workstation.read("load-balancer/install").replace("=/etc/haproxy/", "=../"))
            .unwrap();
        let output = Command::new("bash").args(["-c", &line]).arg(script).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), !is_refused, "{port} {address} {program}: {errors}");
        assert_eq!(errors.contains(&format!("needs port {port}, on which {program} listens")), is_refused);
    }
}

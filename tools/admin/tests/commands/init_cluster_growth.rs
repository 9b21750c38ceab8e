//! Later runs of `initCluster` change a cluster, also one that an earlier release wrote.

use std::fs;
use std::process::Command;

use doubles::sample;

use super::{BROKER_A, HOSTS, Workstation, assert_in_order};

const SECOND_SITE: &str = "--standby-hosts s0,s1,s2 --virtual-ip 10.1.0.9";

impl Workstation {
    fn with_virtual_ip() -> Self {
        Self::with_cluster(&format!("{HOSTS} --virtual-ip 10.0.0.9"))
    }
}

#[test]
fn a_directory_of_an_earlier_release_gets_todays_files_and_grows_with_the_same_secrets() {
    let directories = ["0.6.0", "0.7.0", "0.8.0"]
        .into_iter()
        .flat_map(|release| [(release, "virtual-ip"), (release, "load-balancer")])
        .chain(["0.9.0", "0.10.0", "0.11.0"].map(|release| (release, "virtual-ip")));
    for (number, (release, directory)) in directories.enumerate() {
        // Rotate the changes, so that the sample has every directory and every change.
        let mut changes = ["", "--groups 3", "--load-balancer lb2", SECOND_SITE];
        changes.rotate_left(number % 4);
        for options in sample(4, changes) {
            let workstation = Workstation::from_release(release, directory);
            let before = workstation.files();
            workstation.init(options);
            for (name, text) in
                before.iter().filter(|(name, _)| name.starts_with("secrets") || name.ends_with(".key"))
            {
                assert!(workstation.read(name).starts_with(text), "{name}");
            }
            assert!(
                release != "0.6.0"
                    || workstation.read("mq0/.0.6.0/etc/trireme/broker-a.conf") == before[BROKER_A]
            );

            let mut updated = workstation.files();
            updated.retain(|name, _| {
                !["secrets", "cluster.", "/.", ".tasks", "apply", ".applied", "server."]
                    .iter()
                    .any(|part| name.contains(part))
            });
            updated.keys().for_each(|name| fs::remove_file(workstation.path(name)).unwrap());
            workstation.init("");
            for (name, text) in updated {
                assert_eq!(workstation.read(&name), text, "{directory} {options}: {name}");
            }
        }
    }
}

/// Removes the settings that releases up to 0.9.0 generated, and that have become defaults.
fn without_former_settings(text: &str) -> String {
    let former = [
        "flushDiskType=SYNC_FLUSH",
        "fileReservedTime=72",
        "cleanFileForciblyEnable=false",
        "filterChangeWaitSeconds=600",
    ];
    text.split_inclusive('\n').filter(|line| !former.contains(&line.trim_end())).collect()
}

#[test]
fn edits_in_a_directory_of_release_0_6_are_kept() {
    for (from, to) in [("Time=72", "Time=96"), ("Port=5557", "Port=7000"), ("preferredLeaderIds=n0\n", "")] {
        let workstation = Workstation::from_release("0.6.0", "virtual-ip");
        let edited = workstation.edit(BROKER_A, from, to);
        workstation.init("");
        assert_eq!(workstation.read(BROKER_A), without_former_settings(&edited));
    }
    let workstation = Workstation::from_release("0.6.0", "virtual-ip");
    let outdated = "mq1/etc/keepalived/keepalived.conf";
    let edited = workstation.edit(outdated, "router_id 50", "router_id 7");
    workstation.assert_needs_merge("", outdated);
    assert_eq!(workstation.read(outdated), edited);
}

#[test]
fn new_keys_are_p_256_also_under_a_p_384_authority() {
    let workstation = Workstation::from_release("0.6.0", "virtual-ip");
    workstation.init(SECOND_SITE);
    let algorithm = |pem: String| rcgen::KeyPair::from_pem(&pem).unwrap().algorithm();
    assert_eq!(algorithm(workstation.read("secrets/ca.key")), &rcgen::PKCS_ECDSA_P384_SHA384);
    for key in [
        workstation.read("s0/etc/rocketmq/server.key"),
        Workstation::with_cluster(HOSTS).read("secrets/ca.key"),
    ] {
        assert_eq!(algorithm(key), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn a_change_of_an_edited_key_fails_every_run_until_it_is_merged() {
    let workstation = Workstation::with_cluster(HOSTS);
    let edited = workstation.edit(BROKER_A, "Address=", "Address=mine:1");
    let new_file = format!("{BROKER_A}.new");
    for options in ["--virtual-ip 10.0.0.9", ""] {
        workstation.assert_needs_merge(options, BROKER_A);
        assert_eq!(workstation.read(BROKER_A), edited);
        workstation.assert_settings(&new_file, &[("raftGroupAddress", "10.0.0.9:10911")]);
    }
    let merged = workstation.edit(BROKER_A, "mine:1", "chosen:1");
    fs::remove_file(workstation.path(&new_file)).unwrap();
    let step = "mq1:10911 -k raftGroupAddress -v 10.0.0.9:10911";
    assert_eq!(workstation.init("--virtual-ip 10.0.0.9").stdout.matches(step).count(), 1);
    workstation.mark_steps_done();
    assert!(!workstation.init("").stdout.contains(step));
    assert_eq!(workstation.read(BROKER_A), merged);
}

#[test]
fn consoles_probe_the_grpc_address_of_their_site() {
    let workstation = Workstation::with_cluster(HOSTS);
    let assert_probes = |host: &str, address| {
        workstation
            .assert_settings(&format!("{host}/console/console.conf"), &[("probeGrpcAddress", address)]);
    };
    assert_probes("mq0", "");
    workstation.mark_steps_done();
    let steps = workstation.init("--virtual-ip 10.0.0.9").stdout;
    assert!(steps.contains("restart the console"), "{steps}");
    workstation.mark_steps_done();
    workstation.init(SECOND_SITE);
    assert_probes("mq1", "10.0.0.9:8081");
    assert_probes("s1", "10.1.0.9:8081");
}

#[test]
fn a_restart_of_the_balancer_keeps_an_edited_group_address() {
    let workstation = Workstation::with_cluster(&format!("{HOSTS} --load-balancer lb"));
    workstation.edit(BROKER_A, "lb:10911", "outside:10911");
    let steps = workstation.init("--groups 2").stdout;
    for (host, address) in [("mq0", "outside"), ("mq1", "lb")] {
        assert!(
            steps.contains(&format!("-b {host}:10911 -k raftGroupAddress -v {address}:10911")),
            "{steps}"
        );
    }
}

#[test]
fn an_edited_file_gets_its_step_once_and_a_comment_gets_none() {
    for (address, file, from, to, step) in [
        ("", "mq1/etc/trireme/namesrv.conf", "DISABLE", "PROM", "On mq1, restart the name server"),
        ("", "mq0/console/console.conf", "=PROM", "=DISABLE", "On mq0, restart the console"),
        (
            "--virtual-ip 10.0.0.9",
            "mq2/etc/keepalived/keepalived.conf",
            "id 9",
            "id 7",
            "On mq2, give keepalived",
        ),
        (
            "--load-balancer lb",
            "load-balancer/haproxy.cfg",
            "global\n",
            "global\n    nbthread 2\n",
            "restart haproxy",
        ),
    ] {
        let workstation = Workstation::with_cluster(&format!("{HOSTS} {address}"));
        workstation.mark_steps_done();
        fs::write(workstation.path(file), workstation.read(file) + "# A comment.\n").unwrap();
        assert!(!workstation.init("").stdout.contains(step), "{file}");
        workstation.edit(file, from, to);
        assert_in_order(&workstation.init("").stdout, &[step]);
        workstation.mark_steps_done();
        assert!(!workstation.init("").stdout.contains(step), "{file}");
    }
}

#[test]
fn a_changed_password_reaches_every_file() {
    let workstation = Workstation::with_cluster(HOSTS);
    let passwords = workstation.settings("secrets/passwords.properties");
    let former = passwords.get("admin").unwrap();
    for name in ["secrets/passwords.properties", BROKER_A] {
        workstation.edit(name, former, "another");
    }
    workstation.init("--virtual-ip 10.0.0.9");
    assert!(workstation.files().values().all(|text| !text.contains(former)));
}

#[test]
fn the_brokers_password_changes_at_both_sites_before_that_of_the_administrator_and_without_a_step_by_hand() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.init("--standby-hosts mq3,mq4,mq5");
    workstation.mark_steps_done();
    workstation.edit("secrets/passwords.properties", "broker=", "broker=changed");
    workstation.edit("secrets/passwords.properties", "admin=", "admin=changed");
    let steps = workstation.init("").stdout;
    let all = "On mq0, mq1, mq2, mq3, mq4, mq5, one after the other";
    let rounds = [all, "password accept", all, "password sign", "password wait", all, "password drop"];
    assert_in_order(
        &steps,
        &[&["--password broker"], &rounds[..], &["--password admin", "install the files"]].concat(),
    );
    assert!(!workstation.read("apply").contains("step by_hand"));
}

#[test]
fn a_new_password_of_example_reaches_the_raft_groups() {
    for workstation in [Workstation::from_release("0.8.0", "virtual-ip"), Workstation::with_cluster(HOSTS)] {
        assert!(!workstation.init("").stdout.contains("--password"));
        workstation.edit("secrets/passwords.properties", "example=", "example=changed");
        assert_in_order(&workstation.init("").stdout, &["create-example --password", "application/env"]);
    }
}

#[test]
fn a_new_password_merges_with_an_edit_of_another_key() {
    let earlier = ["0.6.0", "0.7.0"].map(|release| Workstation::from_release(release, "virtual-ip"));
    for workstation in earlier.into_iter().chain([Workstation::with_cluster(HOSTS)]) {
        let former = workstation.settings("secrets/passwords.properties").remove("admin").unwrap();
        let edited =
            without_former_settings(&workstation.edit(BROKER_A, "TopicEnable=false", "TopicEnable=true"));
        workstation.edit("secrets/passwords.properties", &former, "another");
        workstation.init("");
        assert_eq!(workstation.read(BROKER_A), edited.replace(&former, "another"));
    }
}

#[test]
fn a_removed_group_leaves_the_others_their_ports_and_its_store_to_no_new_group() {
    let workstation = Workstation::with_cluster(&format!("{HOSTS} --groups 3"));
    workstation.init("--group-hosts a,b,c");
    workstation.init("--group-hosts d,e,f");
    workstation.mark_steps_done();
    for _ in 0..2 {
        let steps = workstation.init("--remove-group broker-b").stdout;
        assert_in_order(&steps, &["drainBroker -b broker-b --check", "/install", "/restart"]);
    }
    assert!(!workstation.read("mq0/etc/default/mqbroker").contains("broker-b"));
    assert_in_order(
        &workstation.init("--remove-group broker-d").stdout,
        &["broker-d --check", "On a, b, c", "disable"],
    );
    // After this `apply`, the removals count as started.
    assert_eq!(workstation.apply("--yes --files-only", None).0.code, 0);
    workstation.init("--groups 3");
    for (host, letter, port) in [("mq0", 'c', "10931"), ("d", 'e', "10951"), ("mq0", 'f', "10961")] {
        workstation
            .assert_settings(&format!("{host}/etc/trireme/broker-{letter}.conf"), &[("listenPort", port)]);
    }
    workstation.init("--remove-group broker-a");
    workstation.init("--remove-group broker-f");
    workstation.assert_refused("--remove-group broker-c", "last Raft group");
    workstation.assert_refused("--remove-group broker-x", "no Raft group");
    // The machine refuses to bootstrap a group that was bootstrapped on other machines.
    workstation.init("--broker-names broker-c,broker-d");
    assert!(workstation.read("mq0/start").contains("\nbroker-d "));
    workstation.init("--broker-names broker-c");
    workstation.init("--group-hosts a,b,c --broker-names broker-d");
    assert!(workstation.read("a/etc/default/mqbroker").contains("dLegerSelfId=n3"));
    assert!(!workstation.init("--broker-names broker-c,broker-b").stdout.contains("Broker -b broker-b"));
    workstation.assert_settings("mq0/etc/trireme/broker-b.conf", &[("listenPort", "10921")]);
}

#[test]
fn a_password_can_change_in_the_first_run_after_release_0_6() {
    for user in ["admin", "broker"] {
        let workstation = Workstation::from_release("0.6.0", "virtual-ip");
        let passwords = workstation.settings("secrets/passwords.properties");
        let former = passwords.get(user).unwrap();
        workstation.edit("secrets/passwords.properties", former, "another");
        assert_in_order(&workstation.init("").stdout, &["--password", "/install", "start --console"]);
        for (name, text) in workstation.files() {
            assert!(!text.contains(former) || name.contains(".0.6.0"), "{name}");
        }
        workstation.mark_steps_done();
        let renewal = workstation.init("").stdout;
        assert!(!renewal.contains("--password") && !renewal.contains("mqconsole"), "{renewal}");
    }
}

#[test]
fn own_certificates_with_a_missing_name_get_a_warning() {
    let workstation = Workstation::with_virtual_ip();
    workstation.copy_certificates_from(&workstation);
    assert_eq!(workstation.init("--certificates own").stderr, "");
    let errors = workstation.init("--certificates own --load-balancer lb").stderr;
    assert!(errors.contains("mq1.pem does not name lb."), "{errors}");

    let workstation = Workstation::with_virtual_ip();
    workstation.copy_certificates_from(&Workstation::with_cluster(HOSTS));
    let errors = workstation.init("--certificates own").stderr;
    assert!(errors.contains("mq1.pem does not name 10.0.0.9."), "{errors}");
}

#[test]
fn a_new_raft_group_leaves_the_present_one_alone_and_opens_last() {
    for (options, host, peers, address) in [
        ("--groups 2", "mq0", "n0-mq0:40921;n1-mq1:40921;n2-mq2:40921", "10.0.0.9:10921"),
        (
            "--group-hosts a,b,c --virtual-ip 10.0.0.8",
            "a",
            "n3-a:40921;n4-b:40921;n5-c:40921",
            "10.0.0.8:10921",
        ),
    ] {
        let workstation = Workstation::with_virtual_ip();
        let unchanged = || [BROKER_A, "application/env"].map(|name| workstation.read(name));
        let before = unchanged();
        let steps = workstation.init(options).stdout;
        assert_in_order(&steps, &["/install", "start", "brokerPermission -v 4", "addBroker -b broker-b"]);
        workstation.mark_steps_done();
        assert!(!workstation.init(options).stdout.contains("addBroker"), "a repeated run adds nothing");
        assert_eq!(unchanged(), before);
        let file = format!("{host}/etc/trireme/broker-b.conf");
        workstation.assert_settings(&file, &[("dLegerPeers", peers), ("raftGroupAddress", address)]);
        assert!(workstation.read("monitoring/prometheus.yml").contains(&format!("- {host}:5558\n")));
    }
}

#[test]
fn new_machines_share_the_balancer_up_to_the_limit_of_raft_groups() {
    let workstation = Workstation::with_cluster(&format!("{HOSTS} --load-balancer lb --groups 3"));
    let steps = workstation.init("--group-hosts a,b,c --groups 3").stdout;
    assert_in_order(
        &steps,
        &["raftGroupAddress -v ''", "reload-or-restart haproxy", "-v lb:10911", "addBroker"],
    );
    let haproxy = workstation.read("load-balancer/haproxy.cfg");
    assert!(haproxy.contains("server a a:10941 check") && !haproxy.contains("mq0:10941"), "{haproxy}");
    assert!(workstation.read("load-balancer/resets.nft").contains("10941"));
    workstation.assert_settings("a/etc/trireme/broker-d.conf", &[("metricsPromExporterPort", "5561")]);
    workstation.init("--group-hosts d,e,f --groups 3");
    workstation.assert_refused("--group-hosts g,h,i", "at most 9");
    assert!(!workstation.read("load-balancer/resets.nft").contains("10931 }"));
}

#[test]
fn voters_list_only_their_site_and_standbys_have_their_own_address() {
    let workstation = Workstation::with_virtual_ip();
    let first = "n0-mq0:40911;n1-mq1:40911;n2-mq2:40911";
    let second = "n3-s0:40911;n4-s1:40911;n5-s2:40911";
    let standby = "s0/etc/trireme/broker-a.conf";
    assert!(
        workstation.init(SECOND_SITE).stdout.contains("addReplica --standby -b broker-a -i n3 -a s0:40911")
    );
    let name_servers = ("namesrvAddr", "mq0:9876;mq1:9876;mq2:9876;s0:9876;s1:9876;s2:9876");
    workstation.assert_settings(BROKER_A, &[("dLegerPeers", first), name_servers]);
    let address = ("raftGroupAddress", "10.1.0.9:10911");
    workstation.assert_settings(standby, &[("dLegerPeers", &format!("{first};{second}")), address]);
    assert_ne!(
        workstation.read("s0/etc/rocketmq/server.key"),
        workstation.read("mq0/etc/rocketmq/server.key")
    );
    assert!(
        workstation.init("--groups 2").stdout.contains("addReplica --standby -b broker-b -i n3 -a s0:40921")
    );

    workstation.mark_steps_done();
    assert!(!workstation.init("--standby-hosts mq0,mq1,mq2").stdout.contains("addReplica"));
    workstation.assert_settings(standby, &[("dLegerPeers", second), address]);
    workstation.assert_settings(BROKER_A, &[("dLegerPeers", &format!("{second};{first}"))]);
    assert!(workstation.read("application/env").contains(" ENDPOINTS='10.1.0.9:8081'"));
    assert!(
        workstation.init("--hosts mq0,mq1,mq9").stdout.contains("addReplica --standby -b broker-a -i n6")
    );
}

#[test]
fn the_steps_replace_a_preferred_leader_and_its_peer_entry_together() {
    let workstation = Workstation::with_cluster(&format!("{HOSTS} --groups 2"));
    let name = "mq0/etc/trireme/broker-b.conf";
    let steps = workstation.init("--hosts mq0,mq3,mq2").stdout;
    assert_in_order(
        &steps,
        &["removeReplica -b broker-b", "On mq0, mq2,", "install --members", "/restart namesrvAddr\n"],
    );
    let expected = [("dLegerPeers", "n0-mq0:40921;n3-mq3:40921;n2-mq2:40921"), ("preferredLeaderIds", "n3")];
    workstation.assert_settings(name, &expected);
}

#[test]
#[cfg(target_os = "linux")]
fn the_import_script_names_the_settings_of_rocketmq_that_are_missing_in_the_raft_group() {
    let workstation = Workstation::with_cluster(HOSTS);
    let script = workstation.read("mq0/import").replace("/etc/trireme", "mq0/etc/trireme");
    let stubs = "id() { echo 0; }; chown() { :; }; runuser() { :; }; mqbroker() { printf '%s\\n' fileReservedTime= flushDiskType=SYNC_FLUSH; }";
    let import = |setting: &str| {
        let text =
            format!("brokerName=broker-a\nstorePathRootDir=/old\nflushDiskType = SYNC_FLUSH\r\n{setting}\n");
        fs::write(workstation.path("old.conf"), text).unwrap();
        let script = format!("exec 2>&1; {stubs}\n{script}");
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-c", &script, "import", "old.conf"])
            .current_dir(workstation.path(""))
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    let (succeeded, printed) = import("fileReservedTime=720");
    assert!(
        succeeded && printed.contains("setting fileReservedTime") && !printed.contains("setting flush"),
        "{printed}"
    );
    let (succeeded, printed) = import("mappedFileSizeCommitLog=8388608");
    assert!(!succeeded && printed.contains("Add mappedFileSizeCommitLog=8388608"), "{printed}");
}

#[test]
fn the_replacement_of_the_first_host_queries_the_name_servers_that_know_the_leader() {
    let steps = Workstation::with_cluster(HOSTS).init("--hosts mq3,mq1,mq2").stdout;
    assert_in_order(&steps, &["-a mq3:40911 -n 'mq1:9876;mq2:9876'", "-i n0 -n 'mq1:9876;mq2:9876'"]);
}

#[test]
fn growth_that_would_break_the_cluster_is_refused() {
    let workstation = Workstation::with_virtual_ip();
    workstation.init("--groups 2");
    workstation.mark_steps_done();
    for (options, reason) in [
        ("--groups 1", "too few"),
        ("--broker-names broker-a,other", "cannot be renamed"),
        ("--group-hosts mq0,mq1,mq2", "raise --groups"),
        ("--group-hosts mq0,b,c --virtual-ip 10.0.0.8", "in the cluster already"),
        ("--group-hosts a,b,c", "their own --virtual-ip"),
        ("--group-hosts a,b,c --virtual-ip 10.0.1.9", "last octet"),
        ("--group-hosts a,b,c --virtual-ip 10.0.0.8 --broker-names broker-a", "another broker name"),
        ("--standby-hosts mq0,mq1,mq2", "in the cluster already"),
        ("--standby-hosts a,b,c --virtual-ip 10.0.0.9", "cannot share"),
    ] {
        workstation.assert_refused(options, reason);
    }
    workstation.init(SECOND_SITE);
    workstation.assert_refused("--standby-hosts a,b,c --virtual-ip 10.2.0.9", "second site already");
}

#[test]
fn the_names_of_a_rocketmq_cluster_are_kept_in_later_runs() {
    let workstation =
        Workstation::with_cluster(&format!("{HOSTS} --cluster-name Shop --broker-names shop-1,broker-a"));
    workstation.init("--groups 3");
    for (file, name) in [("broker-shop-1", "shop-1"), ("broker-a", "broker-a"), ("broker-b", "broker-b")] {
        let file = format!("mq0/etc/trireme/{file}.conf");
        workstation.assert_settings(&file, &[("brokerClusterName", "Shop"), ("brokerName", name)]);
    }
}

#[test]
fn a_balancer_replaces_the_virtual_ip_and_plain_clients_can_be_refused_again() {
    let workstation =
        Workstation::with_cluster(&format!("{HOSTS} --virtual-ip 10.0.0.9 --allow-plain-clients"));
    let steps = workstation.init("--load-balancer lb").stdout;
    assert_in_order(&steps, &["raftGroupAddress -v ''", "restart haproxy", "disable --now keepalived"]);
    workstation.assert_settings(BROKER_A, &[("raftGroupAddress", "lb:10911")]);
    assert!(workstation.files().keys().all(|name| !name.contains("keepalived")));
    assert_in_order(
        &workstation.init("--allow-plain-clients=false").stdout,
        &["restart mqnamesrv", "/restart raftGroupAddress\n"],
    );
    workstation.assert_settings("mq0/etc/rocketmq/tls.properties", &[("tls.server.mode", "enforcing")]);
}

#[test]
fn a_new_authority_is_trusted_before_its_certificates_are_used_and_a_renewal_takes_one_run() {
    let [workstation, company] = [HOSTS; 2].map(Workstation::with_cluster);
    let certificate = "mq0/etc/rocketmq/server.pem";
    let [old, new] = [&workstation, &company].map(|source| source.read(certificate));
    let authority = company.read("secrets/ca.pem");
    let both = workstation.read("secrets/ca.pem") + &authority;
    workstation.copy_certificates_from(&company);
    workstation.assert_refused("--certificates own --groups 2", "rotate to it first");
    for (expected, trusted) in [(&old, &both), (&new, &both), (&new, &authority)] {
        assert!(workstation.init("--certificates own").stdout.contains("ca.pem"));
        assert_eq!(workstation.read(certificate), *expected);
        for name in ["application/ca.pem", "mq0/etc/rocketmq/ca.pem"] {
            assert_eq!(workstation.read(name), *trusted);
        }
    }
    workstation.mark_steps_done();
    company.init("");
    workstation.copy_certificates_from(&company);
    assert!(!workstation.init("--certificates own").stdout.contains("ca.pem"));
    assert_eq!(workstation.read(certificate), company.read(certificate));
}

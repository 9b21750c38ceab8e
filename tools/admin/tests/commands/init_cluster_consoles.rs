//! Every machine runs a console, and all consoles get the users from the cluster directory.
//! `testing/trials/try-handbook` starts them.

use std::fs;

use doubles::sample;

use super::{HOSTS, Workstation, assert_in_order};

const USERS: &str = "secrets/console-users.properties";
const MACHINES: [&str; 3] = ["mq0", "mq1", "mq2"];

/// A stub `ssh`. Each machine is a directory next to `cluster`, where only the merge step of `install` runs.
const SSH_STUB: &str = r#"ssh() {
    read -r -d '' text; cat > /dev/null
    [[ $text =~ (mq.)/install( --console-users| --check|$) ]] || return 0
    local host=${BASH_REMATCH[1]} mode=${BASH_REMATCH[2]}
    rm -rf ../staged; mkdir -p ../staged ../$host
    "$MQADMIN" stageFiles --from $host --root ../$host --out ../staged || { cp -R ../staged/. ../$host; return 1; }
    case $mode in
        *users) echo "Welcome to $host."; echo "console-users $(base64 -w 0 ../staged/etc/trireme/console-users.properties)" ;;
        '') cp -R ../staged/. ../$host
            sed -n 's/^cluster=\(.*\)/cluster \1, replica/p; s/^versions.*[= ]/version /p' $host/.history > ../$host/etc/default/trireme-installed ;;
    esac
}; export -f ssh"#;

fn users_copy_path(host: &str) -> String {
    format!("{host}/console/console-users.properties")
}

fn installed_users_path(host: &str) -> String {
    format!("../{host}/etc/trireme/console-users.properties")
}

impl Workstation {
    /// Runs `initCluster` and `apply`. Returns the output of `apply`, as an error if that has failed.
    fn roll_out(&self) -> Result<String, String> {
        self.init("");
        let functions = format!("export MQADMIN='{}'; {SSH_STUB}", env!("CARGO_BIN_EXE_mqadmin"));
        let (succeeded, printed) = self.run_script(&functions, "cluster/apply --yes", &[]);
        if succeeded { Ok(printed) } else { Err(printed) }
    }

    fn rolled_out() -> Self {
        let workstation = Self::with_cluster(HOSTS);
        workstation.roll_out().unwrap();
        workstation
    }

    fn assert_users(&self, path: &str, names: &str) {
        let users = self.settings(path);
        assert_eq!(Vec::from_iter(users.iter().map(|(name, _)| name)).join(" "), names, "{path}");
    }

    fn assert_users_everywhere(&self, names: &str) {
        self.assert_users(USERS, names);
        for path in MACHINES.into_iter().flat_map(|host| [users_copy_path(host), installed_users_path(host)])
        {
            assert_eq!(self.read(&path), self.read(USERS), "{path}");
        }
    }
}

#[test]
fn every_machine_of_every_release_gets_a_console_that_prometheus_scrapes() {
    let earlier = ["0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0"];
    let earlier = earlier.map(|release| Workstation::from_release(release, "virtual-ip"));
    for workstation in earlier.into_iter().chain([Workstation::with_cluster(HOSTS)]) {
        let steps = workstation.init("--standby-hosts s0,s1,s2 --virtual-ip 10.1.0.9").stdout;
        let start = "On mq0, mq1, mq2, s0, s1, s2, one after the other, start the console";
        assert_in_order(&steps, &["addReplica", start, "Open its port 8088"]);
        for host in ["mq0", "mq1", "mq2", "s0", "s1", "s2"] {
            assert!(workstation.read("monitoring/prometheus.yml").contains(&format!("- {host}:5560\n")));
            assert_eq!(workstation.read(&users_copy_path(host)), workstation.read(USERS));
        }
        workstation.mark_steps_done();
        assert!(!workstation.init("").stdout.contains("8088"));
    }
}

#[test]
fn a_console_starts_once_and_again_when_its_machine_returns_to_service() {
    let workstation = Workstation::with_cluster(HOSTS);
    let script = workstation.read("mq1/start").replace("/var/lib/trireme-install", ".");
    let starts_console = |is_enabled: bool, words: &[&str]| {
        let functions = format!(r#"systemctl() {{ echo "$*"; [ $1 != is-enabled ] || {is_enabled}; }}"#);
        let (succeeded, printed) = workstation.run_script(&functions, &script, words);
        assert!(succeeded, "{printed}");
        printed.contains("enable --now mqconsole")
    };
    // Earlier releases recorded the console of the first machine on all machines.
    let id = workstation.settings("cluster.properties").remove("id").unwrap();
    fs::write(workstation.path("../steps"), format!("id={id} console-mq0\n")).unwrap();
    assert!(starts_console(true, &["--console"]));
    for is_enabled in [true, false] {
        assert!(!starts_console(is_enabled, &[]));
        assert_eq!(starts_console(true, &["--console"]), !is_enabled);
    }
}

#[test]
fn users_that_were_added_on_machines_reach_the_others_and_outlast_a_replacement() {
    let workstation = Workstation::rolled_out();
    workstation.append(&installed_users_path("mq0"), "ann = p:w");
    workstation.append(&installed_users_path("mq2"), "# Support.\nbob=$x\\\\ y,1");
    workstation.append(USERS, "carl=,observer");
    assert_eq!(workstation.roll_out().unwrap().matches("has taken over").count(), 2);
    workstation.assert_users_everywhere("ann bob carl operator");
    workstation.assert_settings(USERS, &[("ann", "p:w"), ("bob", "$x\\ y,1")]);

    workstation.shell("rm -r mq0");
    assert!(!workstation.roll_out().unwrap().contains("has taken over"));
    workstation.assert_users_everywhere("ann bob carl operator");
    workstation.init("--hosts mq3,mq1,mq2");
    workstation.assert_users(&users_copy_path("mq3"), "ann bob carl operator");
    assert!(!workstation.path(&users_copy_path("mq0")).exists());
}

#[test]
fn a_user_that_is_removed_from_any_copy_stays_removed_in_all() {
    let paths =
        [USERS.to_owned(), users_copy_path("mq1"), installed_users_path("mq1"), installed_users_path("mq0")];
    for path in sample(2, paths) {
        let workstation = Workstation::rolled_out();
        workstation.append(&installed_users_path("mq0"), "ann=pw");
        workstation.roll_out().unwrap();
        workstation.edit(&path, "ann=pw\n", "");
        for _ in 0..2 {
            workstation.roll_out().unwrap();
            workstation.assert_users_everywhere("operator");
        }
    }
}

#[test]
fn a_copy_of_the_directory_from_before_a_take_over_removes_no_user() {
    let workstation = Workstation::rolled_out();
    workstation.shell("cp -R cluster safe");
    workstation.append(&installed_users_path("mq1"), "ann=pw");
    workstation.roll_out().unwrap();
    workstation.shell("rm -r cluster; mv safe cluster");
    assert!(workstation.roll_out().unwrap_err().contains("does not descend"));
    workstation.assert_users(&installed_users_path("mq0"), "ann operator");
}

#[test]
fn two_lines_for_one_user_and_a_file_with_an_error_reach_no_other_machine() {
    for (line, reason) in
        [("ann=other", "properties.new (ann)"), ("bob=secret,admin", "line 4: unknown role")]
    {
        let workstation = Workstation::rolled_out();
        workstation.append(&installed_users_path("mq0"), "ann=pw");
        workstation.append(&installed_users_path("mq2"), &format!("\n{line}"));
        let printed = workstation.roll_out().unwrap_err();
        assert!(
            printed.contains(reason) && !printed.contains("== Step") && !printed.contains("secret,"),
            "{printed}"
        );
        workstation.assert_users(&installed_users_path("mq1"), "operator");
        workstation.edit(&installed_users_path("mq2"), line, "");
        workstation.shell("rm -f mq2/etc/trireme/*.new");
        workstation.roll_out().unwrap();
        workstation.assert_users_everywhere("ann operator");
    }
}

#[test]
fn the_directory_refuses_users_with_an_error_or_a_conflict_and_apply_refuses_a_later_edit() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.append(USERS, "ann=pw,admin");
    workstation.assert_refused("", "no console would start with secrets/console-users.properties: line 3");
    workstation.edit(USERS, ",admin", "");
    let (output, calls) = workstation.apply("--yes", None);
    assert!(output.stderr.contains("Run that command again") && calls.is_empty(), "{output:?}");
    workstation.append(&users_copy_path("mq1"), "ann=other");
    workstation.assert_refused("", "the line for ann in");
}

#[test]
fn the_edited_users_of_an_earlier_release_are_kept_and_operator_follows_its_password() {
    for release in ["0.7.0", "0.8.0", "0.9.0", "0.10.0"] {
        let workstation = Workstation::from_release(release, "virtual-ip");
        workstation.append(&users_copy_path("mq0"), "ann=pw");
        workstation.append(&users_copy_path("mq2"), "bob=pw");
        for password in ["first", "second"] {
            let former = workstation.settings("secrets/passwords.properties").remove("operator").unwrap();
            workstation.edit("secrets/passwords.properties", &former, password);
            workstation.init("");
            workstation.assert_users(&users_copy_path("mq1"), "ann bob operator");
            workstation.assert_settings(&users_copy_path("mq1"), &[("operator", &format!("{password},1"))]);
        }
    }
}

#[test]
fn users_that_were_written_by_hand_keep_their_passwords_and_join_those_of_the_directory() {
    let workstation = Workstation::rolled_out();
    workstation.shell("rm -r mq0/var/lib/trireme-install/console");
    fs::write(workstation.path(&installed_users_path("mq0")), "operator=mine,1\nann=pw\n").unwrap();
    workstation.append(USERS, "bob=pw");
    workstation.roll_out().unwrap();
    workstation.assert_users_everywhere("ann bob operator");
    workstation.assert_settings(USERS, &[("operator", "mine,1")]);
}

#[test]
fn the_former_password_of_admin_ends_only_after_the_consoles_have_restarted() {
    let workstation = Workstation::with_cluster(HOSTS);
    workstation.mark_steps_done();
    workstation.edit("secrets/passwords.properties", "admin=", "admin=changed");
    let order = ["--password admin --keep-former\n", "try-restart mqconsole", "--password admin\n"];
    assert_in_order(&workstation.init("").stdout, &order);
}

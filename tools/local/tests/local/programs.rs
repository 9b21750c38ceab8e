//! `mqlocal` under the names of the other programs, as packages link it.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::servers::TestServers;

const OTHERS: [&str; 7] =
    ["mqnamesrv", "mqbroker", "mqproxy", "mqconsole", "mqadmin", "mqshutdown", "mqbench"];

fn version_of(called_as: &str) -> String {
    let output =
        Command::new(env!("CARGO_BIN_EXE_mqlocal")).arg0(called_as).arg("--version").output().unwrap();
    assert!(output.status.success(), "{called_as}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_shared_binary_is_the_program_that_it_is_called_as() {
    for name in OTHERS {
        let expected = format!("{name} {}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(version_of(name), expected);
        assert_eq!(version_of(&format!("/opt/trireme/lib/trireme/{name}")), expected);
    }
}

#[test]
fn under_any_other_name_it_is_mqlocal() {
    for name in ["mqlocal", "/tmp/mqbroker/trireme", "mqbroker.old", ""] {
        assert!(version_of(name).starts_with("mqlocal "), "{name}");
    }
}

#[test]
fn only_mqadmin_reads_the_home_directory_and_its_error_names_the_file() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join(".trireme/conf/mqadmin.properties");
    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
    std::fs::write(&file, "caFile=missing.pem").unwrap();
    // This command reads the settings, and contacts no server.
    let run = |called_as: &str, first: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
        command.arg0(called_as).args(first).args(["initCluster", "--hosts", "a,b,c", "--out", "cluster"]);
        command.env_clear().env("HOME", home.path()).current_dir(home.path()).output().unwrap()
    };
    let failed = run("mqadmin", &[]);
    assert!(String::from_utf8_lossy(&failed.stderr).contains(file.to_str().unwrap()), "{failed:?}");
    let local = run("mqlocal", &["mqadmin"]);
    assert!(local.status.success(), "{local:?}");
}

#[test]
fn the_first_line_of_each_log_has_the_version_and_the_commit() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "");
    servers.console("console", "");
    for name in ["namesrv", "broker-a", "console"] {
        let log = servers.log(name);
        let start = format!("starting Trireme {} (commit ", env!("CARGO_PKG_VERSION"));
        let (_, commit) = log.lines().next().unwrap().split_once(&start).unwrap_or_else(|| panic!("{log}"));
        let commit = commit.trim_end_matches(')');
        // HEAD may have moved since the build, so only the form is compared.
        if std::fs::exists(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.git")).unwrap() {
            assert!(commit.len() == 12 && u64::from_str_radix(commit, 16).is_ok(), "{commit}");
        } else {
            assert_eq!(commit, "unknown");
        }
    }
}

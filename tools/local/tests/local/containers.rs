//! How servers handle what a compose file sets: environment variables, arguments and volumes.

use std::assert_matches;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::ports::free_port;

const OPEN: &str = "TRIREME_OPEN_TO_ALL";
const REFUSE_CLOSED: &str = "TRIREME_REFUSE_CLOSED_START";
const BOOT_LOGS: &str = "TRIREME_BOOT_LOG_DIRECTORIES";

fn server(name: &str, home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
    command.arg0(name).env_clear().env("HOME", home).args(["-n", "127.0.0.1:9"]);
    command.arg("--set=bindAddress=127.0.0.1");
    if name == "mqproxy" {
        command.arg(format!("--set=grpcServerPort={}", free_port()));
    } else {
        command.arg("--set=listenPort=0");
    }
    if name == "mqbroker" {
        command.args(["--set=mappedFileSizeCommitLog=8388608", "--set=grpcServerPort=0"]);
    }
    command
}

/// Whether the server started, and its stderr until it was stopped or exited.
fn start_and_stop(command: &mut Command) -> (bool, String) {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let has_started = lines.any(|line| line.unwrap().contains("success"));
    if has_started {
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    }
    (has_started, String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap())
}

#[test]
fn the_variable_opens_every_server_unless_a_setting_closes_it() {
    let home = tempfile::tempdir().unwrap();
    let console_output = server("mqconsole", home.path()).env(OPEN, "true").arg("-p").output().unwrap();
    assert!(String::from_utf8(console_output.stdout).unwrap().contains("\nopenToAll=false\n"));
    for name in ["mqnamesrv", "mqbroker", "mqproxy"] {
        let print = |value: &str, options: &[&str]| {
            let output = server(name, home.path()).env(OPEN, value).arg("-p").args(options).output().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        for (value, options, expected) in [
            ("true", &[][..], "\nopenToAll=true\n"),
            (" TRUE\r", &[], "\nopenToAll=true\n"),
            ("", &[], "\nopenToAll=false\n"),
            ("false", &[], "\nopenToAll=false\n"),
            ("false", &["--set=openToAll=true"], "\nopenToAll=true\n"),
            ("true", &["--set=openToAll=false"], "\nopenToAll=false\n"),
            ("yes", &[], "TRIREME_OPEN_TO_ALL=yes (allowed: true or false)"),
        ] {
            let printed = print(value, options);
            assert!(printed.contains(expected), "{name}, {value:?}, {options:?}: {printed}");
        }
    }
}

#[test]
fn a_closed_server_exits_where_its_image_requires_that() {
    let home = tempfile::tempdir().unwrap();
    let in_image = |name| {
        let mut command = server(name, home.path());
        command.env(REFUSE_CLOSED, "true");
        command
    };
    for name in ["mqnamesrv", "mqbroker", "mqproxy"] {
        let (has_started, stderr) = start_and_stop(in_image(name).arg("autoCreateTopicEnable=true"));
        assert!(!has_started && stderr.lines().count() == 1 && stderr.contains("openToAll=true"), "{stderr}");
        let (has_started, stderr) =
            start_and_stop(in_image(name).env(OPEN, "true").arg("--set=openToAll=false"));
        assert!(!has_started && stderr.contains("remove openToAll=false"), "{stderr}");
    }
    assert_eq!(home.path().read_dir().unwrap().count(), 0, "a refused start leaves no file");
    let users = [
        "--set=authenticationEnabled=true",
        r#"--set=innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"secret-1"}"#,
    ];
    for name in ["mqnamesrv", "mqbroker"] {
        for command in [in_image(name).env(OPEN, "true"), in_image(name).args(users)] {
            let (has_started, stderr) = start_and_stop(command);
            assert!(has_started, "{command:?}: {stderr}");
        }
    }
}

#[test]
fn the_log_starts_with_the_version_and_the_allowed_hosts_and_omits_harmless_arguments() {
    let home = tempfile::tempdir().unwrap();
    for name in ["mqnamesrv", "mqbroker"] {
        let words = ["sh", &format!("./{name}"), "openToAll=true", "--set=noSuchKey=1"];
        let (has_started, log) = start_and_stop(server(name, home.path()).args(words));
        assert!(has_started && log.lines().nth(1).unwrap().contains("serves only its own machine"), "{log}");
        let ignored = Vec::from_iter(log.lines().filter(|line| line.contains("ignoring an argument")));
        assert_matches!(ignored[..], [line] if line.contains("openToAll=true") && line.contains("--set"), "{log}");
    }
}

#[test]
fn a_server_that_is_opened_and_starts_before_its_name_server_logs_no_warning() {
    let home = tempfile::tempdir().unwrap();
    for name in ["mqnamesrv", "mqbroker", "mqproxy"] {
        let (has_started, log) = start_and_stop(server(name, home.path()).env(OPEN, "true"));
        assert!(has_started && log.contains("openToAll=true: any client"), "{log}");
        // Ignore warnings about this machine's disk.
        assert!(!log.lines().any(|line| line.contains(" WARN ") && !line.contains("disk")), "{log}");
    }
}

#[test]
fn a_health_check_finds_the_startup_in_the_log_files_of_rocketmq() {
    let containerfile = include_str!("../../../../deploy/container/Containerfile");
    assert!(containerfile.contains(&format!("{BOOT_LOGS}=/home/rocketmq/logs/rocketmqlogs:")));
    let home = tempfile::tempdir().unwrap();
    let (logs, unusable) = (home.path().join("logs/rocketmqlogs"), home.path().join("file"));
    fs::write(&unusable, "no directory").unwrap();
    let directories = std::env::join_paths([&unusable, &logs]).unwrap();
    for (name, file, expected) in [
        ("mqnamesrv", "namesrv.log", "The Name Server boot success"),
        ("mqbroker", "broker.log", "] boot success"),
        ("mqproxy", "proxy.log", "rocketmq-proxy startup successfully"),
    ] {
        for starts in 1..=2 {
            let (has_started, log) = start_and_stop(server(name, home.path()).env(BOOT_LOGS, &directories));
            assert!(has_started, "{log}");
            let written = fs::read_to_string(logs.join(file)).unwrap();
            assert_eq!(written.matches(expected).count(), starts, "{written}");
        }
    }
}

#[test]
fn an_unwritable_volume_is_reported_with_its_path_its_key_and_the_user() {
    // Root may write everywhere.
    let user = if geteuid().is_root() { 3000 } else { geteuid().as_raw() };
    for (name, volume, setting, key) in [
        ("mqbroker", "store", None, "storePathRootDir"),
        ("mqbroker", "store/commitlog", None, "storePathCommitLog"),
        ("mqbroker", "store/config", None, "storePathRootDir"),
        ("mqbroker", "store/consumequeue", None, "storePathRootDir"),
        ("mqbroker", "volume", Some("volume/store"), "storePathRootDir"),
        ("mqbroker", "volume", Some("volume/log"), "storePathCommitLog"),
        ("mqbroker", "volume", Some("volume"), "logDirectory"),
        ("mqnamesrv", "namesrv", None, "kvConfigPath"),
    ] {
        let home = tempfile::tempdir().unwrap();
        let volume = home.path().join(volume);
        fs::create_dir_all(&volume).unwrap();
        for parent in volume.ancestors().take_while(|path| path.starts_with(&home)) {
            fs::set_permissions(parent, Permissions::from_mode(0o777)).unwrap();
        }
        fs::set_permissions(&volume, Permissions::from_mode(0o555)).unwrap();
        let mut command = server(name, home.path());
        command
            .uid(user)
            .args(setting.map(|path| format!("--set={key}={}", home.path().join(path).display())));
        let (has_started, stderr) = start_and_stop(&mut command);
        let error = stderr.lines().last().unwrap();
        for part in [volume.to_str().unwrap(), key, &format!("chown -R {user}")] {
            assert!(!has_started && error.contains(part), "{part}: {stderr}");
        }
    }
}

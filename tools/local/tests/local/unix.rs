//! Servers under `nohup`, with an output that fails, and with the command lines and variables of RocketMQ's containers.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

const PROGRAM: &str = env!("CARGO_BIN_EXE_mqlocal");

/// A server under `nohup`, on a free port.
fn command(role: &str, home: &Path) -> Command {
    let mut command = Command::new("nohup");
    command.args([PROGRAM, role, "--set=bindAddress=127.0.0.1", "--set=listenPort=0"]);
    command.args(["--set=mappedFileSizeCommitLog=8388608", "--set=grpcServerPort=0"]);
    command.env_clear().env("HOME", home).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

struct Server(Child);

impl Server {
    fn start(command: &mut Command) -> Self {
        let mut server = Self(command.spawn().unwrap());
        let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("boot success")), "{command:?}");
        server
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Stops the server gracefully, and returns its log.
    fn stop(mut self) -> String {
        self.signal(Signal::TERM);
        let mut log = String::new();
        if let Some(mut stderr) = self.0.stderr.take() {
            stderr.read_to_string(&mut log).unwrap();
        }
        assert!(self.0.wait().unwrap().success(), "{log}");
        log
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_hangup_does_not_reach_a_server_under_nohup() {
    let home = tempfile::tempdir().unwrap();
    for role in ["namesrv", "broker"] {
        let server = Server::start(&mut command(role, home.path()));
        server.signal(Signal::HUP);
        let log = server.stop();
        assert!(log.contains("SIGTERM received; shutting down") && !log.contains("SIGHUP"), "{log}");
    }
}

#[test]
fn a_server_starts_and_stops_in_order_with_a_full_log_disk_or_a_closed_pipe() {
    let home = tempfile::tempdir().unwrap();
    for role in ["namesrv", "broker"] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let closed = std::io::pipe().unwrap().1;
        for output in [Stdio::from(full), closed.into()] {
            Server::start(command(role, home.path()).stderr(output)).stop();
        }
    }
}

#[test]
fn a_new_store_follows_user_home_an_existing_one_stays_and_the_log_names_it() {
    let [home, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let option = format!("-Xmx1g -Duser.home={}", volume.path().display());
    for (options, used, is_warned) in
        [(&*option, &volume, false), ("", &home, false), (&*option, &home, true)]
    {
        let log = Server::start(command("broker", home.path()).env("JAVA_OPT_EXT", options)).stop();
        let store = used.path().join("store");
        assert!(store.exists() && log.contains(&format!("storePathRootDir={}", store.display())), "{log}");
        assert_eq!(log.contains("RocketMQ would use"), is_warned, "{log}");
    }
}

#[test]
fn every_server_refuses_a_configuration_file_without_its_option() {
    for name in ["mqbroker", "mqnamesrv", "mqproxy", "mqconsole"] {
        let output = Command::new(PROGRAM).arg0(name).args(["server.conf", "-p"]).output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && stderr.contains("c server.conf"), "{name}: {stderr}");
    }
}

#[test]
fn deleting_the_lock_file_admits_a_second_broker_only_after_the_first_has_ended() {
    let home = tempfile::tempdir().unwrap();
    let (first, lock) = (Server::start(&mut command("broker", home.path())), home.path().join("store/lock"));
    std::fs::remove_file(&lock).unwrap();
    let mut second = Server(command("broker", home.path()).spawn().unwrap());
    let mut lines = BufReader::new(second.0.stdout.take().unwrap()).lines();
    assert!(!lines.any(|line| line.unwrap().contains("boot success")));
    let stderr = std::io::read_to_string(second.0.stderr.take().unwrap()).unwrap();
    assert!(stderr.contains("locked by another process") && !lock.exists(), "{stderr}");
    drop(first);
    Server::start(&mut command("broker", home.path())).stop();
}

#[test]
fn a_broker_with_another_root_gets_a_commit_log_only_after_its_broker_has_ended() {
    let [home, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Server::start(&mut command("broker", home.path()));
    std::fs::create_dir_all(other.path().join("store/config")).unwrap();
    let mut sharing = command("broker", other.path());
    sharing.arg(format!("--set=storePathCommitLog={}/store/commitlog", home.path().display()));
    let mut second = Server(sharing.spawn().unwrap());
    let mut lines = BufReader::new(second.0.stdout.take().unwrap()).lines();
    assert!(!lines.any(|line| line.unwrap().contains("boot success")));
    let stderr = std::io::read_to_string(second.0.stderr.take().unwrap()).unwrap();
    assert!(stderr.contains("commitlog is locked") && !other.path().join("store/lock").exists(), "{stderr}");
    first.stop();
    Server::start(&mut sharing).stop();
}

#[test]
fn user_home_counts_in_each_variable_that_reaches_the_jvm() {
    let home = tempfile::tempdir().unwrap();
    for variable in ["JAVA_OPT", "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS"] {
        let output = command("broker", home.path()).arg("-m").env(variable, "-Duser.home=/volume").output();
        let printed = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(printed.contains("storePathRootDir=/volume/store"), "{variable}: {printed}");
    }
}

#[test]
fn every_server_takes_tls_from_each_variable_that_reaches_the_jvm_and_names_what_it_ignores() {
    for name in ["mqbroker", "mqnamesrv", "mqproxy", "mqconsole"] {
        for variable in ["JAVA_OPT", "JAVA_OPT_EXT", "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS"]
        {
            let mut command = Command::new(PROGRAM);
            command.arg0(name).arg("-p").env_clear().env("NAMESRV_ADDR", "127.0.0.1:9876");
            let output =
                command.env(variable, "-Dtls.server.mode=enforcing -Drocketmq.a=b").output().unwrap();
            let [printed, stderr] =
                [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
            assert!(printed.contains("tls.server.mode=enforcing"), "{name}, {variable}: {printed}{stderr}");
            assert!(
                stderr.contains("-Drocketmq.a: ") && !stderr.contains("-Dtls"),
                "{name}, {variable}: {stderr}"
            );
        }
    }
}

#[test]
fn printing_the_settings_checks_a_file_of_users_that_exists() {
    let account = "accounts:\n- accessKey: shopshop\n  secretKey: 12345678\n  defaultTopicPerm: ";
    for (name, keys, right, wrong) in [
        ("mqbroker", "aclEnable=true\nplainAclFile", format!("{account}PUB"), format!("{account}ALL")),
        (
            "mqconsole",
            "namesrvAddr=127.0.0.1:9876\nusersFile",
            "ann=pw,1".to_owned(),
            "ann=pw,admin".to_owned(),
        ),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (file, users) = (directory.path().join("server.conf"), directory.path().join("users"));
        std::fs::write(&file, format!("{keys}={}", users.display())).unwrap();
        let print = || Command::new(PROGRAM).arg0(name).arg("-c").arg(&file).arg("-p").output().unwrap();
        assert!(print().status.success(), "{name}: {:?}", print());
        std::fs::write(&users, right).unwrap();
        assert!(print().status.success(), "{name}: {:?}", print());
        std::fs::write(&users, wrong).unwrap();
        let refused = print();
        assert!(
            !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("line "),
            "{refused:?}"
        );
    }
}

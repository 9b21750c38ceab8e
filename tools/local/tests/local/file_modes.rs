//! Which files of the servers and tools are readable by a machine's other accounts.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::process::Signal;

use crate::servers::TestServers;

const BODY: &str = "amount=120";

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o7777
}

/// A running server may rename a temporary file after it was listed.
fn ignore_not_found<T>(result: io::Result<T>) -> Option<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        other => Some(other.unwrap()),
    }
}

/// The files with this text that an account outside their group can read.
fn world_readable_files(path: &Path, text: &str) -> Vec<PathBuf> {
    if ignore_not_found(path.metadata()).is_none_or(|metadata| metadata.mode() & 0o007 == 0) {
        return Vec::new();
    }
    if path.is_dir() {
        return path
            .read_dir()
            .unwrap()
            .flat_map(|entry| world_readable_files(&entry.unwrap().path(), text))
            .collect();
    }
    let has_text =
        ignore_not_found(fs::read(path)).is_some_and(|bytes| String::from_utf8_lossy(&bytes).contains(text));
    Vec::from_iter(has_text.then(|| path.to_owned()))
}

/// Sets the modes that releases up to 0.9.0 gave a store.
fn open_to_all(path: &Path) {
    ignore_not_found(fs::set_permissions(
        path,
        Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 }),
    ));
    for entry in path.read_dir().into_iter().flatten() {
        open_to_all(&entry.unwrap().path());
    }
}

#[test]
fn a_new_store_and_an_old_one_are_closed_and_shared_directories_keep_their_modes() {
    let mut servers = TestServers::start();
    let home = servers.directory.path().to_owned();
    let shared = home.join("shared");
    fs::create_dir(&shared).unwrap();
    let open_home = || {
        open_to_all(&home);
        fs::set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
    };
    open_home();
    servers.broker("broker-a", "");
    servers.broker("broker-b", &format!("storePathCommitLog={}", shared.display()));
    let send = |broker: &str| format!("sendMessage -t payments -b {broker} -i 0 -p {BODY}");
    for line in ["updateTopic -c DefaultCluster -t payments".to_owned(), send("broker-a"), send("broker-b")] {
        let (succeeded, output) = servers.mqadmin(&line);
        assert!(succeeded, "{line}: {output}");
    }
    let names = ["broker-a", "broker-b"];
    names.iter().for_each(|name| servers.signal_and_wait(name, Signal::TERM));
    assert_eq!(world_readable_files(&home, BODY), [] as [PathBuf; 0]);
    assert_eq!(world_readable_files(&home.join("broker-a/config"), "payments"), [] as [PathBuf; 0]);

    open_home();
    assert_eq!(world_readable_files(&home, BODY).len(), 2);
    names.iter().for_each(|name| servers.start_again(name));
    assert_eq!(world_readable_files(&home, BODY), [] as [PathBuf; 0]);
    assert_eq!(mode(&home.join("broker-a/config")), 0o750);
    let segment = home.join("broker-a/commitlog/00000000000000000000");
    assert_eq!(mode(&segment), 0o644, "the next backup need not copy it again");
    assert_eq!(mode(&home.join("broker-a")), 0o755);
    assert_eq!(mode(&shared), 0o1777);
}

#[test]
fn an_export_and_an_account_that_a_tool_adds_are_closed() {
    let mut servers = TestServers::start();
    let home = servers.directory.path().to_owned();
    let accounts = home.join("plain_acl.yml");
    fs::write(&accounts, "globalWhiteRemoteAddresses: [127.0.0.1]\n").unwrap();
    open_to_all(&home);
    servers.broker("broker-a", &format!("aclEnable=true\nplainAclFile={}", accounts.display()));
    for line in [
        "updateAclConfig -c DefaultCluster -a the-shop -s first-secret".to_owned(),
        "updateAclConfig -c DefaultCluster -a the-shop -s other-secret".to_owned(),
        format!("exportConfigs -c DefaultCluster -f {}", home.display()),
    ] {
        let (succeeded, output) = servers.mqadmin(&line);
        assert!(succeeded, "{line}: {output}");
    }
    assert_eq!(world_readable_files(&home, "-secret"), [] as [PathBuf; 0]);
    assert_eq!(mode(&accounts), 0o640);
    assert_eq!(mode(&home.join("configs.json")), 0o600);
}

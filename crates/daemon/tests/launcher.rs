//! Tests `deploy/install-tree` and `deploy/launcher`: the packaged `bin` scripts, invoked in every way that RocketMQ's
//! users do.

use std::fs::{create_dir_all, write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Prints its process id, the directory of RocketMQ's files and its arguments, and ends with 7.
const PROGRAM: &str =
    "#!/bin/sh\necho $$\necho home $ROCKETMQ_HOME\nfor word in \"$@\"; do echo \"[$word]\"; done\nexit 7\n";

/// Installs into `root`, and returns its `bin`.
fn install(root: &Path) -> PathBuf {
    let built = tempfile::tempdir().unwrap();
    write(built.path().join("mqadmin"), PROGRAM).unwrap();
    // Install in a child process: a file that this process writes cannot be executed while another test's child still
    // has it open.
    let install_tree = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/install-tree");
    let output = Command::new(install_tree).arg(built.path()).arg(root).status().unwrap();
    assert!(output.success());
    root.join("bin")
}

#[test]
fn a_program_gets_its_words_and_signals_however_it_is_called() {
    let directory = tempfile::tempdir().unwrap();
    // Blanks in a path are where scripts break.
    let root = directory.path().join("a b");
    let bin = install(&root);
    let link = directory.path().join("administrate");
    symlink(bin.join("mqadmin"), &link).unwrap();
    let (link, full) = (link.to_str().unwrap(), bin.join("mqadmin"));
    let full = full.to_str().unwrap();
    let calls: [(&Path, &[&str]); 8] = [
        (&root, &["sh", "bin/mqadmin"]),
        (&root, &["bash", "bin/mqadmin"]),
        (&root, &["./bin/mqadmin"]),
        (&bin, &["sh", "mqadmin"]),
        (Path::new("/"), &["sh", full]),
        (Path::new("/"), &["sh", link]),
        (Path::new("/"), &[link]),
        (Path::new("/"), &["mqadmin"]),
    ];
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    for (from, call) in calls {
        // Use a shell, which resolves relative paths against the new working directory.
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$@\"", "sh"]).args(call).args(["updateTopic", "a  b", "", "*"]);
        command.current_dir(from).env("PATH", &path).env_remove("ROCKETMQ_HOME").stdout(Stdio::piped());
        let child = command.spawn().unwrap();
        let pid = child.id();
        let output = child.wait_with_output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert_eq!(stdout, format!("{pid}\nhome\n[updateTopic]\n[a  b]\n[]\n[*]\n"), "{call:?}");
        assert_eq!(output.status.code(), Some(7), "{call:?}");
    }
}

#[test]
fn files_beside_bin_are_found_from_every_directory_as_in_rocketmq() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    let bin = install(&root);
    create_dir_all(root.join("conf")).unwrap();
    let home = |given: Option<&str>| {
        let mut command = Command::new("sh");
        command.arg(bin.join("mqadmin")).current_dir("/").env_remove("ROCKETMQ_HOME");
        let output = command.envs(given.map(|home| ("ROCKETMQ_HOME", home))).output().unwrap();
        String::from_utf8(output.stdout).unwrap().lines().nth(1).unwrap().to_owned()
    };
    assert_eq!(home(None), format!("home {}", root.display()));
    assert_eq!(home(Some("/elsewhere")), "home /elsewhere");
}

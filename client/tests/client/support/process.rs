//! Runs a consumer in a child process, which a test can kill or start in another directory. The child reruns the same
//! test.

use tokio::process::Command;

const NAME_SERVER: &str = "PARENT_NAME_SERVER";

/// The command that runs a test again, as a client of this name server.
pub fn child_command(test: &str, name_server: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).env(NAME_SERVER, name_server);
    command.stdout(std::process::Stdio::null()).kill_on_drop(true);
    command
}

/// A client of the parent's cluster, if this is a child process.
pub fn child_client() -> Option<trireme_client::Client> {
    let name_server = std::env::var(NAME_SERVER).ok()?;
    Some(trireme_client::Client::start(trireme_client::ClientConfig::new(&name_server)).unwrap())
}

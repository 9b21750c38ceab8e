//! A name server, and classic masters and consoles with settings of a test's choice.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

const STARTUP_MAX: Duration = Duration::from_secs(60);

/// The servers of one test; they end with it.
pub struct Servers {
    pub directory: TempDir,
    pub name_server: String,
    children: Vec<(String, Child)>,
}

impl Servers {
    pub fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let settings = format!("kvConfigPath={}", directory.path().join("kv.json").display());
        let mut servers = Self { directory, name_server: String::new(), children: Vec::new() };
        servers.name_server = servers.run("namesrv", "namesrv", &settings, "boot success").to_string();
        servers
    }

    /// Starts a master.
    pub fn broker(&mut self, name: &str, settings: &str) {
        let (name_server, store) = (&self.name_server, self.directory.path().join(name));
        let own =
            format!("brokerName={name}\nnamesrvAddr={name_server}\nstorePathRootDir={}", store.display());
        self.run("broker", name, &format!("{own}\ngrpcServerPort=0\n{settings}"), "boot success");
    }

    /// Starts a console, and returns the beginning of its pages' addresses.
    pub fn console(&mut self, name: &str, settings: &str) -> String {
        let settings = format!("namesrvAddr={}\n{settings}", self.name_server);
        format!("http://{}/#", self.run("console", name, &settings, "The console is at"))
    }

    /// Kills a server.
    pub fn kill(&mut self, name: &str) {
        let (_, child) = self.children.iter_mut().find(|(known, _)| known == name).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// What a server has printed and logged.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(name, "log")).unwrap()
    }

    fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.directory.path().join(format!("{name}.{extension}"))
    }

    /// Starts a server, and returns the first address in the line that has `ready`.
    fn run(&mut self, role: &str, name: &str, settings: &str, ready: &str) -> SocketAddr {
        let config = self.file(name, "conf");
        std::fs::write(&config, format!("bindAddress=127.0.0.1\nlistenPort=0\n{settings}\n")).unwrap();
        let log = File::create(self.file(name, "log")).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
        command
            .args([role, "-c"])
            .arg(config)
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.children.push((name.to_owned(), command.spawn().unwrap()));
        let start = Instant::now();
        loop {
            let log = self.log(name);
            let lines = log.split_inclusive('\n').filter(|line| line.contains(ready) && line.ends_with('\n'));
            let mut words = lines.flat_map(|line| line.split([' ', '/', ']', '\n']));
            if let Some(address) = words.find_map(|word| word.parse().ok()) {
                return address;
            }
            assert!(start.elapsed() < STARTUP_MAX, "{name} did not start:\n{log}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for (_, child) in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

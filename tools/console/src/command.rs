//! The command line `mqconsole [-c file] [-n addresses] [--set key=value] [-p] [-m]`.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use daemon::command::{self, ServerOptions, say};
use daemon::suggestion::nearest_of_each;
use daemon::tls::{TlsEnable, TlsFiles, TlsKeys, TlsServerMode};
use daemon::{Bound, Shutdown, Tasks};
use net::Network;
use runtime::Runtime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::config::Config;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::Server;
use crate::{metrics, probe, watch};

/// Names the name servers when neither option nor file does.
const NAMESRV_VARIABLE: &str = "NAMESRV_ADDR";
/// Threads for sockets and timers. Brokers do the work.
const THREADS: usize = 2;
/// How long an answer to `--health` may take.
const HEALTH_MAX: Duration = Duration::from_secs(2);
/// How long open requests may take after the signal to stop.
const STOP_MAX: Duration = Duration::from_secs(5);

/// A web console for RocketMQ-compatible clusters.
#[derive(Debug, Parser)]
#[command(name = "mqconsole", version)]
struct Arguments {
    /// Configuration file in Java properties format.
    #[arg(short = 'c', long = "configFile", value_name = "file")]
    config_file: Option<PathBuf>,
    #[command(flatten)]
    options: ServerOptions,
    /// Name servers, separated by semicolons; overrides the configuration file and NAMESRV_ADDR.
    #[arg(short = 'n', long = "namesrvAddr", value_name = "addresses")]
    namesrv_addr: Option<String>,
    /// Check whether the console with this configuration is responding, and exit. For container health checks.
    #[arg(long)]
    health: bool,
}

/// Runs the command; `arguments` begin with the program's name.
pub fn run_command(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    command::run("mqconsole", arguments, serve)
}

fn serve(arguments: &Arguments) -> Result<(), ConsoleError> {
    arguments.options.check_ignored("mqconsole", arguments.config_file.is_some())?;
    let (config, bound) = load(arguments)?;
    if let Some(important_only) = arguments.options.print() {
        if Path::new(config.console.users_file.trim()).exists() {
            config.gate()?;
        }
        command::print_warnings(&bound);
        say(config.effective(important_only).to_text().trim_end());
        return Ok(());
    }
    if arguments.health {
        return health(&config);
    }
    if let Some(password) = config.make_users()? {
        say(&format!("The user of this console is admin, and the password is {password}"));
    }
    let gate = config.gate()?;
    arguments.options.begin_start("console", "", &[], &bound)?;
    let tls = TlsFiles::open(&config.tls)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
    runtime.map_err(ConsoleError::Threads)?.block_on(async {
        let (shutdown, tasks) = (Shutdown::on_signals()?, Tasks::new());
        let console =
            Console::start(&config.console.namesrv_addr, tls.client().cloned(), config.credentials());
        *console.watched.unknown_settings.write() = nearest_of_each(&bound.unknown, &bound.known);
        watch::start(&console, &tasks);
        if config.console.probe {
            probe::start(&console, &tasks)?;
        }
        let network = tls.over(&Network::Tcp);
        let server = Server::start(config.address(), &network, console.clone(), gate, &tasks)?;
        if let Some(address) = config.metrics_address() {
            metrics::start(address, &network, &console, &tasks)?;
        }
        tls.watch(&tasks, &Runtime::system());
        let scheme = if config.is_https_only() { "https" } else { "http" };
        say(&format!("The console is at {scheme}://{}/", server.local_addr()));
        daemon::notify::ready();
        shutdown.requested().await;
        tasks.stop(STOP_MAX).await;
        console.stop().await;
        Ok(())
    })
}

/// Whether a console on this machine answers at the port.
fn health(config: &Config) -> Result<(), ConsoleError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let unhealthy = |reason: String| ConsoleError::Unhealthy { reason };
    // The check connects as a browser would have to.
    let enable = if config.is_https_only() { TlsEnable::Yes } else { TlsEnable::No };
    let keys =
        TlsKeys { mode: TlsServerMode::Disabled, enable, members_trust: String::new(), ..config.tls.clone() };
    let network = TlsFiles::open(&keys)?.over(&Network::Tcp);
    let status = runtime.map_err(ConsoleError::Threads)?.block_on(async {
        let asking = ask(&network, config.console.listen_port);
        tokio::time::timeout(HEALTH_MAX, asking).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    });
    match status {
        Ok(status) if status.ends_with(b" 200") => Ok(()),
        Ok(_) => Err(unhealthy("it responded with an error status".to_owned())),
        Err(error) => Err(unhealthy(error.to_string())),
    }
}

/// The beginning of the answer, up to the status.
async fn ask(network: &Network, port: u16) -> io::Result<[u8; 12]> {
    let (mut reader, mut writer) = network.connect(&format!("127.0.0.1:{port}")).await?.into_split();
    writer.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    let mut status = [0; 12];
    reader.read_exact(&mut status).await?;
    Ok(status)
}

/// The option overrides the file, and the file overrides the environment.
fn load(arguments: &Arguments) -> Result<(Config, Bound), ConsoleError> {
    // A variable that all services share must not open a console, which may hold the password of a closed cluster.
    let mut properties = arguments.options.written_properties(arguments.config_file.as_deref())?;
    let given = arguments.namesrv_addr.clone();
    let known = || properties.get("namesrvAddr").map(str::to_owned);
    let from_environment = || std::env::var(NAMESRV_VARIABLE).ok().filter(|text| !text.trim().is_empty());
    if let Some(addresses) = given.or_else(known).or_else(from_environment) {
        properties.insert("namesrvAddr", addresses);
    }
    let ignored = daemon::tls::complete(&mut properties)?;
    let (config, mut bound) = Config::parse(&properties)?;
    bound.replaced.extend(ignored);
    Ok((config, bound))
}

#[cfg(test)]
mod tests {
    use daemon::Properties;

    use super::*;

    /// Whether a console with the first configuration is healthy for a check with the second.
    async fn is_healthy(configured: &str, asked: &str) -> bool {
        let parse = |text: &str| Config::parse(&Properties::parse(text).unwrap()).unwrap().0;
        let (config, tasks) = (parse(&format!("listenPort=0\n{configured}")), Tasks::new());
        let tls = TlsFiles::open(&config.tls).unwrap();
        let console = Console::start("127.0.0.1:9", tls.client().cloned(), None);
        let (network, gate) = (tls.over(&Network::Tcp), config.gate().unwrap());
        let server = Server::start(config.address(), &network, console, gate, &tasks).unwrap();
        let asked = parse(&format!("listenPort={}\n{asked}", server.local_addr().port()));
        let answer = tokio::task::spawn_blocking(move || health(&asked)).await.unwrap();
        tasks.stop(STOP_MAX).await;
        answer.is_ok()
    }

    #[tokio::test]
    async fn each_mode_of_tls_takes_the_browsers_that_it_names() {
        let enforcing = "tls.server.mode=enforcing";
        assert!(is_healthy("", "").await);
        assert!(is_healthy("", enforcing).await, "the port takes https as well");
        assert!(is_healthy(enforcing, enforcing).await);
        assert!(!is_healthy(enforcing, "").await);
        assert!(!is_healthy("tls.server.mode=disabled", enforcing).await);
    }
}

//! The command line `mqconsole [-c file] [-n addresses] [--set key=value] [-p] [-m]`.

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use daemon::command::{self, ServerOptions, print_line};
use daemon::suggestion::suggestions_by_name;
use daemon::tls::{TlsEnable, TlsFiles, TlsKeys, TlsServerMode};
use daemon::{BindReport, Shutdown, Tasks};
use net::Network;
use runtime::Runtime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::config::Config;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::HttpServer;
use crate::{metrics, monitor, probe};

/// The fallback for the name server addresses, if neither `-n` nor the file sets them.
const NAMESRV_VARIABLE: &str = "NAMESRV_ADDR";
/// Few threads suffice, because the console mostly waits for brokers.
const THREADS: usize = 2;
/// The timeout of the `--health` request.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long requests in flight may take after the shutdown signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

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
    /// Print usersFile with its passwords, and exit. For containers without a shell.
    #[arg(long = "printUsers")]
    print_users: bool,
}

/// Runs the command; `arguments` begin with the program's name.
pub fn run_command(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    command::run("mqconsole", arguments, serve)
}

fn serve(arguments: &Arguments) -> Result<(), ConsoleError> {
    arguments.options.check_positional_arguments("mqconsole", arguments.config_file.is_some())?;
    let (config, bound) = load(arguments)?;
    if let Some(important_only) = arguments.options.print_mode() {
        if Path::new(config.console.users_file.trim()).exists() {
            config.access_policy()?;
        }
        command::print_warnings(&bound);
        print_line(config.effective(important_only).to_text().trim_end());
        return Ok(());
    }
    if arguments.health {
        return check_health(&config);
    }
    let users_file = config.console.users_file.trim();
    if arguments.print_users {
        return print_users(users_file);
    }
    if let Some(mut password) = config.create_users_file()? {
        if !config.console.print_generated_password {
            password = format!("shown by: mqconsole --printUsers --set usersFile={users_file}");
        }
        print_line(&format!("The user of this console is admin, and the password is {password}"));
    }
    let policy = config.access_policy()?;
    arguments.options.prepare_start("console", "", &[], &bound)?;
    let tls = TlsFiles::open(&config.tls)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
    runtime.map_err(ConsoleError::Threads)?.block_on(async {
        let (shutdown, tasks) = (Shutdown::on_signals()?, Tasks::new());
        let console =
            Console::start(&config.console.namesrv_addr, tls.client().cloned(), config.credentials());
        *console.monitor.unknown_settings.write() = suggestions_by_name(&bound.unknown, &bound.known);
        monitor::start(&console, &tasks);
        let network = tls.apply_to(&Network::Tcp);
        if config.console.probe {
            probe::start(&console, &config.console, &network, &tasks)?;
        }
        let server = HttpServer::start(config.address(), &network, console.clone(), policy, &tasks)?;
        if let Some(address) = config.metrics_address() {
            metrics::start(address, &network, &console, &tasks)?;
        }
        tls.watch(&tasks, &Runtime::system());
        let scheme = if config.is_https_only() { "https" } else { "http" };
        print_line(&format!("The console is at {scheme}://{}/", server.local_addr()));
        daemon::notify::ready();
        shutdown.requested().await;
        tasks.stop(STOP_TIMEOUT).await;
        console.stop().await;
        Ok(())
    })
}

fn print_users(path: &str) -> Result<(), ConsoleError> {
    let text = std::fs::read_to_string(path).map_err(|error| ConsoleError::UsersFile {
        path: format!("usersFile={path}"),
        reason: format!("cannot be read: {error}"),
    })?;
    print_line(text.trim_end());
    Ok(())
}

/// Checks that a local console responds at the configured address.
fn check_health(config: &Config) -> Result<(), ConsoleError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let unhealthy = |reason: String| ConsoleError::Unhealthy { reason };
    // Use TLS only if browsers must.
    let enable = if config.is_https_only() { TlsEnable::Yes } else { TlsEnable::No };
    let keys =
        TlsKeys { mode: TlsServerMode::Disabled, enable, members_trust: String::new(), ..config.tls.clone() };
    let network = TlsFiles::open(&keys)?.apply_to(&Network::Tcp);
    let status = runtime.map_err(ConsoleError::Threads)?.block_on(async {
        let request = fetch_status(&network, config.address());
        tokio::time::timeout(HEALTH_TIMEOUT, request)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    });
    match status {
        Ok(status) if status.ends_with(b" 200") => Ok(()),
        Ok(_) => Err(unhealthy("it responded with an error status".to_owned())),
        Err(error) => Err(unhealthy(error.to_string())),
    }
}

/// The start of the HTTP response, up to the status code.
async fn fetch_status(network: &Network, mut address: SocketAddr) -> io::Result<[u8; 12]> {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let (mut reader, mut writer) = network.connect(&address.to_string()).await?.into_split();
    writer.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    let mut status = [0; 12];
    reader.read_exact(&mut status).await?;
    Ok(status)
}

/// Loads the configuration. For the name servers, `-n` overrides the file, which overrides the environment.
fn load(arguments: &Arguments) -> Result<(Config, BindReport), ConsoleError> {
    // Ignore settings in the environment: a variable shared by all services must not expose a console that holds a
    // secured cluster's password.
    let mut properties = arguments.options.explicit_properties(arguments.config_file.as_deref())?;
    let from_option = arguments.namesrv_addr.clone();
    let from_file = || properties.get("namesrvAddr").map(str::to_owned);
    let from_environment = || std::env::var(NAMESRV_VARIABLE).ok().filter(|text| !text.trim().is_empty());
    if let Some(addresses) = from_option.or_else(from_file).or_else(from_environment) {
        properties.insert("namesrvAddr", addresses);
    }
    let ignored = daemon::tls::add_file_and_java_settings(&mut properties)?;
    let (config, mut bound) = Config::parse(&properties)?;
    bound.ignored_with_advice.extend(ignored);
    Ok((config, bound))
}

#[cfg(test)]
mod tests {
    use daemon::Properties;

    use super::*;

    /// Whether a console started with `configured` passes a health check that uses `checker`.
    async fn is_healthy(configured: &str, checker: &str) -> bool {
        let parse = |text: &str| Config::parse(&Properties::parse(text).unwrap()).unwrap().0;
        let (config, tasks) = (parse(&format!("listenPort=0\n{configured}")), Tasks::new());
        let tls = TlsFiles::open(&config.tls).unwrap();
        let console = Console::start("127.0.0.1:9", tls.client().cloned(), None);
        let (network, policy) = (tls.apply_to(&Network::Tcp), config.access_policy().unwrap());
        let server = HttpServer::start(config.address(), &network, console, policy, &tasks).unwrap();
        let checker = parse(&format!("listenPort={}\n{checker}", server.local_addr().port()));
        let response = tokio::task::spawn_blocking(move || check_health(&checker)).await.unwrap();
        tasks.stop(STOP_TIMEOUT).await;
        response.is_ok()
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
    async fn the_health_check_finds_a_console_that_listens_on_one_address() {
        assert!(is_healthy("bindAddress=127.0.0.2", "bindAddress=127.0.0.2").await);
        assert!(is_healthy("", "bindAddress=0.0.0.0").await);
    }

    #[tokio::test]
    async fn each_tls_mode_accepts_the_browsers_that_it_names() {
        let enforcing = "tls.server.mode=enforcing";
        assert!(is_healthy("", "").await);
        assert!(is_healthy("", enforcing).await, "the port takes https as well");
        assert!(is_healthy(enforcing, enforcing).await);
        assert!(!is_healthy(enforcing, "").await);
        assert!(!is_healthy("tls.server.mode=disabled", enforcing).await);
    }
}

//! The command line `mqbroker import -c file [--to directory] [--follow | --join position]`. The crate `import` does the work.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use auth::{Account, Credentials};
use clap::Parser;
use daemon::command::{self, print_line};
use daemon::tls::TlsFiles;
use import::{Import, ImportHost, ImportSettings, LogPosition, Rehearsal, RehearsalResult};
use net::Resolver;
use protocol::RemotingCommand;
use remoting::{ClientConfig, DiscardingHandler, RemotingClient};

use crate::auth::AccountFiles;
use crate::cli::rehearsal;
use crate::config::Config;
use crate::error::BrokerError;
use crate::request::remote_host_check;
use crate::server::broker::StartParams;
use crate::store_config::store_config;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, so that an unreachable replica does not prolong the downtime.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between two passes of `--follow`.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// Write a new store from that of a RocketMQ broker: a master, a DLedger replica, in controller mode, or with RocksDB.
///
/// The old store is only read. While the broker runs, the command copies what is final, and rehearses the migration: it ends
/// with "ready", or with what would be lost. After the broker has stopped, it copies the rest, compares again, and finishes.
/// It resumes after a kill. See docs/deploy/move-in.md.
#[derive(Debug, Parser)]
#[command(name = "mqbroker import", bin_name = "mqbroker import")]
struct Arguments {
    /// The RocketMQ broker's configuration file.
    #[arg(short = 'c', long = "configFile", value_name = "file")]
    config_file: PathBuf,
    /// Directory of the new store. [default: storePathRootDir with the suffix .trireme, where mqbroker finds it]
    #[arg(long, value_name = "directory")]
    to: Option<PathBuf>,
    /// Keep copying until the RocketMQ broker stops. Then run the command again without this option.
    #[arg(long)]
    follow: bool,
    /// On the slaves or other replicas: check that this log is not newer than the imported one, and create an empty store.
    #[arg(long, value_name = "term:offset", conflicts_with = "follow")]
    join: Option<LogPosition>,
    /// File with accessKey and secretKey of a super user of RocketMQ, in the form of conf/tools.yml. [default: with aclEnable an admin
    /// account of plain_acl.yml, or else initAuthenticationUser, or else innerClientAuthenticationCredentials]
    #[arg(long, value_name = "file", value_parser = read_credentials)]
    credentials: Option<Credentials>,
}

/// Runs the command; `arguments` begin with the word `import`.
pub(crate) fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    command::run("mqbroker import", arguments, import)
}

fn import(arguments: &Arguments) -> Result<(), BrokerError> {
    let mut properties = daemon::config::read_file(&arguments.config_file)?;
    daemon::add_open_to_all_from_env(&mut properties)?;
    daemon::tls::add_file_and_java_settings(&mut properties)?;
    let settings = ImportSettings::parse(properties)?;
    let StartParams { config, disk, runtime, network, .. } = StartParams::new(settings.config.clone());
    config.protection().notice().iter().for_each(|notice| print_line(&format!("# {notice}")));
    let initial_user = config
        .auth
        .init_user()
        .and_then(|user| Some(Credentials::new(user.username, user.password?.reveal())));
    let admin_account = || {
        let path = config.auth.acl_enable.then(|| config.auth.plain_acl_path())?;
        // The import's rehearsal reports an unreadable file later.
        let accounts = AccountFiles::open(Arc::clone(&disk), path, runtime.clone()).ok()?.current();
        let admin = accounts.accounts().map(Account::config).find(|account| account.admin)?;
        Some(Credentials::new(admin.access_key.clone(), admin.secret_key.reveal()))
    };
    let credentials = arguments
        .credentials
        .clone()
        .or_else(admin_account)
        .or(initial_user)
        .or_else(|| config.auth.credentials());
    let client = ClientConfig { credentials, connect_timeout: CONNECT_TIMEOUT, ..ClientConfig::default() };
    let network = TlsFiles::open(&config.tls)?.apply_to(&network);
    let io_runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let io_runtime = io_runtime
        .map_err(|source| BrokerError::Threads { what: "the network", source: Arc::new(source) })?;
    // Check now: otherwise the broker would refuse to start only after RocketMQ has stopped.
    io_runtime.block_on(remote_host_check::check(&config, &network))?;
    let client =
        io_runtime.block_on(async { RemotingClient::new(client, network, Arc::new(DiscardingHandler)) });
    let import = Import {
        settings: &settings,
        target: arguments.to.clone().unwrap_or_else(|| settings.default_target()),
        store: store_config(&config),
        disk,
        runtime,
        host: &CliHost { config, client, io_runtime },
    };
    match arguments.join {
        Some(imported) => import.join(imported),
        None if arguments.follow => import.follow().map(|_| ()),
        None => import.run().map(|_| ()),
    }?;
    Ok(())
}

fn read_credentials(path: &str) -> Result<Credentials, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    let read = Credentials::from_tools_file(bytes).map_err(|error| error.to_string())?;
    read.ok_or_else(|| "expected the lines accessKey: <user> and secretKey: <password>".to_owned())
}

struct CliHost {
    config: Config,
    client: RemotingClient,
    io_runtime: tokio::runtime::Runtime,
}

impl ImportHost for CliHost {
    fn print(&self, line: &str) {
        print_line(line);
    }

    fn call(&self, address: &str, request: RemotingCommand) -> Result<RemotingCommand, String> {
        self.io_runtime
            .block_on(self.client.call_after_lookup(address, request, RESPONSE_TIMEOUT))
            .map_err(|error| error.to_string())
    }

    fn refuses_connections(&self, address: &str) -> bool {
        let refuses = |address| {
            TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)
                .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        };
        Resolver::System.addresses_blocking(address).is_ok_and(|addresses| addresses.into_iter().all(refuses))
    }

    fn pause(&self) {
        std::thread::sleep(FOLLOW_INTERVAL);
    }

    fn compare(&self, rehearsal_input: &Rehearsal<'_>) -> RehearsalResult {
        self.io_runtime.block_on(rehearsal::compare(&self.config, rehearsal_input))
    }
}

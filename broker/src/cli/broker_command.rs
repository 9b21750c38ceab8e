//! The command `mqbroker [-c file]… [-n addresses] [-pc file] [-p] [-m] [-h]`, which also dispatches `import` and
//! `restore`. `mqlocal` calls it too, when it re-executes itself as a broker.
//!
//! Several files start several brokers in one process, usually replicas of several Raft groups
//! (docs/design/membership.md#several-groups-and-names). Invariant: an error prints one line on stderr, exits non-zero,
//! and leaves nothing running.

use std::ffi::OsString;
use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use daemon::command::{self, ServerOptions, print_line};
use daemon::notify::Watchdog;
use daemon::suggestion::suggestions_by_name;
use daemon::{BindReport, Shutdown};
use futures_util::future::{join_all, try_join_all};
use net::HostEnvironment;
use remoting::event_loop_tick;

use crate::auth::AccountFiles;
use crate::cli::forced_recovery;
use crate::cli::forced_recovery::{RecoveryError, RecoveryOptions};
use crate::cli::proxy_file::{ProxyFile, with_long_options};
use crate::config::reachability;
use crate::config::{Config, add_name_servers};
use crate::error::BrokerError;
use crate::request::remote_host_check;
use crate::server::broker::{Broker, StartParams};
use crate::server::lifecycle::liveness;
use crate::server::lifecycle::store_watch::StoreWatch;

/// The variable with the broker's zone, if neither option nor file names it. Source: RocketMQ 5.3.3 `MixAll.ROCKETMQ_ZONE_ENV`.
const ZONE_VARIABLE: &str = "ROCKETMQ_ZONE";

/// While one thread waits for the disk during an append, another one serves the network.
const NETWORK_THREADS_MIN: usize = 2;

/// How long startup may continue after a stop signal. A replica that waits for the repair of its log would otherwise never stop.
const START_ABORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a long startup is logged.
const START_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A RocketMQ-compatible broker: stores messages and serves producers and consumers.
#[derive(Debug, Parser)]
#[command(
    name = "mqbroker",
    version,
    after_help = "To import the store of a RocketMQ broker: mqbroker import --help\n\
                  To restore a backup, or a lost broker from its object store: mqbroker restore --help"
)]
struct Arguments {
    /// Configuration file in Java properties format. Repeat it to run several brokers in one process.
    #[arg(short = 'c', long = "configFile", value_name = "file")]
    config_files: Vec<PathBuf>,
    /// Bootstrap a new Raft group from this replica's store, and exit. Use it after the permanent loss of a majority, or
    /// after restoring a backup. Data that only the other replicas had is lost, and they are retired when they return. It is
    /// refused if a majority is running, or if a member has more recent entries that cannot be copied.
    #[arg(long = "beginNewGroup")]
    begin_new_group: bool,
    /// With --beginNewGroup and several configuration files: only the replica with this brokerName.
    #[arg(long = "brokerName", value_name = "name", requires = "begin_new_group")]
    broker_name: Option<String>,
    /// With --beginNewGroup: take over regardless of the other members' responses, unless this store is retired.
    #[arg(long, requires = "begin_new_group")]
    force: bool,
    /// With --beginNewGroup: make a retired store a separate group, so that its messages can be read. It retires no other replica.
    #[arg(long, requires = "begin_new_group", conflicts_with = "force")]
    rescue: bool,
    /// With --beginNewGroup: discard the corrupt entries of this store's log, keep all others, and list what is lost. Use it only
    /// when no replica and no backup has an intact copy.
    #[arg(long, requires = "begin_new_group")]
    salvage: bool,
    /// Read conf/rmq-proxy.json under ROCKETMQ_HOME, if it exists. Every broker serves gRPC on grpcServerPort even without this option.
    #[arg(long = "enable-proxy")]
    enable_proxy: bool,
    /// Configuration file of RocketMQ's proxy, JSON, with settings for the gRPC endpoint; also -pc.
    #[arg(long = "proxyConfigPath", value_name = "file")]
    proxy_file: Option<PathBuf>,
    /// Only `local`; also -pm. For RocketMQ's cluster mode, start mqproxy.
    #[arg(long = "proxyMode", value_name = "mode", value_parser = ["local"], ignore_case = true)]
    _proxy_mode: Option<String>,
    #[command(flatten)]
    options: ServerOptions,
    /// Name servers, separated by semicolons; overrides the configuration file and NAMESRV_ADDR.
    #[arg(short = 'n', long = "namesrvAddr", value_name = "addresses")]
    namesrv_addr: Option<String>,
    /// Name servers for a broker that gets none from -n, its configuration file or NAMESRV_ADDR.
    #[arg(long = "defaultNamesrvAddr", value_name = "addresses")]
    default_namesrv_addr: Option<String>,
}

/// Runs the command; `arguments` begin with the program's name.
pub fn run_command(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.get(1).is_some_and(|word| word == "import") {
        return crate::cli::import_command::run(arguments.into_iter().skip(1));
    }
    if arguments.get(1).is_some_and(|word| word == "restore") {
        return crate::cli::restore_command::run(arguments.into_iter().skip(1));
    }
    command::run("mqbroker", with_long_options(arguments), serve)
}

fn serve(arguments: &Arguments) -> Result<(), RecoveryError> {
    let (starts, key_report) = load_all(arguments)?;
    let io_runtime = network_runtime()?;
    if !arguments.begin_new_group {
        // A broker that accepts only local connections must not depend on another machine.
        let checks = starts.iter().map(|start| remote_host_check::check(&start.config, &start.network));
        io_runtime.block_on(try_join_all(checks)).map_err(BrokerError::from)?;
    }
    if let Some(important_only) = arguments.options.print_mode() {
        command::print_warnings(&key_report);
        for start @ StartParams { config, .. } in &starts {
            check_accounts(start)?;
            config.protection().notice().iter().for_each(|notice| print_line(&format!("# {notice}")));
            print_line(config.effective(&config.identity(), important_only).to_text().trim_end());
        }
        return Ok(());
    }
    if arguments.begin_new_group {
        let options =
            RecoveryOptions { force: arguments.force, rescue: arguments.rescue, salvage: arguments.salvage };
        return forced_recovery::run(&starts, arguments.broker_name.as_deref(), options);
    }
    let log_directory = starts.first().map_or("", |start| &start.config.broker.log_directory);
    // How each broker restricts access, such as by passwords or to local clients.
    let protections = Vec::from_iter(starts.iter().map(|start| start.config.protection()));
    arguments
        .options
        .prepare_start("broker", log_directory, &protections, &key_report)
        .map_err(BrokerError::from)?;
    starts.iter().for_each(|start| log_store(&start.config));
    starts.iter().for_each(|start| log_reachability(&start.config));
    // With --enable-proxy, RocketMQ reports the broker's startup in the proxy's log too.
    let logs: &[&str] = if arguments.enable_proxy { &["broker", "proxy"] } else { &["broker"] };
    Ok(io_runtime.block_on(run_all(starts, logs))?)
}

/// Logs which clients cannot reach the advertised address.
fn log_reachability(config: &Config) {
    let environment = HostEnvironment::detect();
    let Some(advice) = reachability::advice(config, environment) else { return };
    // Only a hint in a container: under Compose, other containers use its address, and the host uses the loopback address.
    if environment == HostEnvironment::Container {
        tracing::info!("{advice}");
    } else {
        tracing::warn!("{advice}");
    }
}

/// Validates the account file if it exists: `-p` also runs on machines without it.
fn check_accounts(StartParams { config, disk, runtime, .. }: &StartParams) -> Result<(), BrokerError> {
    let path = config.auth.plain_acl_path();
    if (config.auth.acl_enable || config.auth.migrate_accounts) && disk.exists(&path) {
        AccountFiles::open(Arc::clone(disk), path, runtime.clone())?;
    }
    Ok(())
}

/// Logs where the messages are: in a container, a store outside of its volumes is lost with it.
fn log_store(config: &Config) {
    let [root, log] =
        [config.root_dir(), config.commit_log_dir()].map(|path| std::path::absolute(&path).unwrap_or(path));
    let (root, log) = (root.display(), log.display());
    tracing::info!("opening the store: storePathRootDir={root} storePathCommitLog={log}");
    if let Some(home) = &daemon::home::STORE_HOME.unused_rocketmq_home
        && config.root_dir() == Config::default().root_dir()
    {
        tracing::warn!(
            "keeping the existing store in {root}, although RocketMQ would use {home}/store. If only that is a volume, \
             stop the broker and move the store there"
        );
    }
}

/// The runtime that serves connections.
pub(crate) fn network_runtime() -> Result<tokio::runtime::Runtime, BrokerError> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).max(NETWORK_THREADS_MIN);
    let runtime = event_loop_tick::install(&mut tokio::runtime::Builder::new_multi_thread())
        .worker_threads(threads)
        .enable_all()
        .thread_name("network")
        .build();
    runtime.map_err(|source| BrokerError::Threads { what: "the network", source: Arc::new(source) })
}

/// Runs all brokers of this process until a signal arrives. They start and stop concurrently, so that none waits for another's
/// Raft group. `logs` names the RocketMQ log files to which the startup line is written.
async fn run_all(starts: Vec<StartParams>, logs: &[&str]) -> Result<(), BrokerError> {
    let shutdown = Shutdown::on_signals()?;
    for warning in starts.iter().filter_map(|start| start.config.tiered.warning()) {
        tracing::warn!("{warning}");
    }
    let abandoned = async {
        shutdown.requested().await;
        tokio::time::sleep(START_ABORT_TIMEOUT).await;
    };
    let watchdog = Watchdog::from_environment();
    // A task of its own, because the recovery of a replica blocks this thread.
    let reports = tokio::spawn(report_long_start());
    let brokers = tokio::select! {
        biased;
        brokers = Broker::start_all(starts) => brokers?,
        () = abandoned => {
            tracing::info!("stopped before startup was complete");
            return Ok(());
        }
    };
    reports.abort();
    // These end the process if a store's directory is moved or deleted.
    let _watches =
        brokers.iter().map(|broker| StoreWatch::start(broker.parts())).collect::<Result<Vec<_>, _>>()?;
    brokers.iter().for_each(|broker| print_boot_line(broker, logs));
    daemon::notify::ready();
    let probe = || join_all(brokers.iter().map(|broker| liveness::probe(broker.parts())));
    watchdog.run_while_feeding(shutdown.requested(), probe).await;
    watchdog.stopping();
    let stopped = join_all(brokers.into_iter().map(|broker| broker.stop_gracefully(&shutdown))).await;
    stopped.into_iter().collect::<Result<(), _>>()?;
    tracing::info!("stopped");
    Ok(())
}

/// Periodically logs that startup is still in progress.
async fn report_long_start() {
    let mut elapsed = Duration::ZERO;
    loop {
        tokio::time::sleep(START_REPORT_INTERVAL).await;
        elapsed += START_REPORT_INTERVAL;
        tracing::info!(seconds = elapsed.as_secs(), "the broker is still starting");
    }
}

/// Prints the line that start scripts wait for.
fn print_boot_line(broker: &Broker, logs: &[&str]) {
    let (name, address) = (&broker.identity().broker, &broker.identity().advertised);
    if let Some(needs) = broker.needs_operator() {
        return print_line(&format!(
            "The broker[{name}, {address}] is running but cannot serve clients: {needs}"
        ));
    }
    let servers = &broker.parts().config.get().broker.namesrv_addr;
    let servers = if servers.is_empty() { String::new() } else { format!(" and name server is {servers}") };
    command::announce_startup(
        logs,
        &format!("The broker[{name}, {address}] boot success. serializeType=JSON{servers}"),
    );
}

/// Loads one [`StartParams`] per configuration file, or a default one without files. The report lists the keys to warn about:
/// unknown ones, `inert` ones (without effect here), `ignored_with_advice` ones, and `keys_with_trailing_comment` ones, whose value ends in a comment.
fn load_all(arguments: &Arguments) -> Result<(Vec<StartParams>, BindReport), BrokerError> {
    // --beginNewGroup changes a store irreversibly, and an unknown word may be a misspelt `false`.
    let ignores_unknown = !arguments.config_files.is_empty() && !arguments.begin_new_group;
    arguments.options.check_positional_arguments("mqbroker", ignores_unknown)?;
    let mut files: Vec<Option<PathBuf>> = arguments.config_files.iter().cloned().map(Some).collect();
    if files.is_empty() {
        files.push(None);
    }
    let brokers = files.len();
    let (mut starts, mut all) = (Vec::new(), BindReport::default());
    let has_proxy_file = arguments.enable_proxy || arguments.proxy_file.is_some();
    let proxy =
        if has_proxy_file { ProxyFile::read(arguments.proxy_file.as_deref())? } else { ProxyFile::default() };
    proxy.report(&mut all, true);
    for config_file in files {
        let (mut config, key_report) = load(arguments, config_file.as_ref(), &proxy)?;
        proxy.check_broker(&config)?;
        config.brokers_in_process = brokers;
        config.start_options = start_options(arguments, config_file.as_ref(), &config);
        for (all, more) in [
            (&mut all.unknown, key_report.unknown),
            (&mut all.inert, key_report.inert),
            (&mut all.keys_with_trailing_comment, key_report.keys_with_trailing_comment),
        ] {
            all.extend(more);
            all.sort_unstable();
            all.dedup();
        }
        all.known = key_report.known;
        all.ignored_with_advice.extend(key_report.ignored_with_advice);
        starts.push(StartParams { config_file, ..StartParams::new(config) }.with_saved_broker_name()?);
    }
    Ok((starts, all))
}

/// The options that an operator must pass to run a command on this replica's store, from any directory. They contain no
/// secrets. `None` without Raft, and under the packaged systemd service.
fn start_options(arguments: &Arguments, file: Option<&PathBuf>, config: &Config) -> Option<Vec<String>> {
    let is_service =
        ["INVOCATION_ID", "MQBROKER_OPTIONS"].iter().all(|name| std::env::var_os(name).is_some());
    if is_service || !config.raft.enabled {
        return None;
    }
    let absolute =
        |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone()).display().to_string();
    let mut options = Vec::from_iter(file.map(|file| ("-c", absolute(file))));
    options.extend(arguments.proxy_file.iter().map(|file| ("--proxyConfigPath", absolute(file))));
    if !arguments.options.settings.is_empty() {
        let shown = config.effective(&config.identity(), false);
        let setting = |(key, _): &(String, String)| Some(("--set", format!("{key}={}", shown.get(key)?)));
        options.extend(arguments.options.settings.iter().filter_map(setting));
    }
    // The operator's shell has another working directory, and another home.
    let (root, log) = (config.root_dir(), config.commit_log_dir());
    if root.is_relative() || root == Config::default().root_dir() {
        options.push(("--set", format!("storePathRootDir={}", absolute(&root))));
    }
    if log.is_relative() {
        options.push(("--set", format!("storePathCommitLog={}", absolute(&log))));
    }
    let name_servers = &config.broker.namesrv_addr;
    options.extend((!name_servers.is_empty()).then(|| ("-n", name_servers.clone())));
    Some(options.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect())
}

/// Loads one broker's configuration. The command line takes precedence over the files.
fn load(
    arguments: &Arguments,
    file: Option<&PathBuf>,
    proxy: &ProxyFile,
) -> Result<(Config, BindReport), BrokerError> {
    let mut properties = arguments.options.properties(file.map(PathBuf::as_path))?;
    proxy.add_to_broker(&mut properties);
    arguments.options.settings.iter().for_each(|(key, value)| properties.insert(key, value));
    add_name_servers(&mut properties, arguments.namesrv_addr.as_deref());
    if let (None, Some(addresses)) = (properties.get("namesrvAddr"), &arguments.default_namesrv_addr) {
        properties.insert("namesrvAddr", addresses);
    }
    if let (None, Ok(zone)) = (properties.get("rocketmq.zone"), std::env::var(ZONE_VARIABLE)) {
        properties.insert("rocketmq.zone", zone);
    }
    let ignored = daemon::tls::add_file_and_java_settings(&mut properties)?;
    // If `mqbroker import` has written a store beside RocketMQ's, that one is served.
    if let Some(store) = import::use_imported_store(&disk::RealDisk, &mut properties)? {
        print_line(&format!("# using the imported store {}", store.display()));
        if import::disable_unprotected_grpc_port(&disk::RealDisk, &store, &mut properties)? {
            print_line(&format!("# the gRPC port stays closed: {}", crate::config::PROXY_USERS_WARNING));
        }
    }
    let (mut config, mut key_report) = Config::parse(&properties)?;
    config.unknown_settings = suggestions_by_name(&key_report.unknown, &key_report.known);
    config.unknown_settings.extend(proxy.unknown_settings());
    key_report.ignored_with_advice.extend(ignored);
    Ok((config, key_report))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_config(options: impl IntoIterator<Item = String>) -> Config {
        let arguments = Arguments::parse_from(std::iter::once("mqbroker".to_owned()).chain(options));
        load_all(&arguments).unwrap().0.remove(0).config
    }

    #[test]
    fn the_options_for_an_operator_name_a_relative_store_from_any_directory() {
        let settings = [
            "enableDLegerCommitLog=true",
            "dLegerGroup=a",
            "dLegerPeers=n0-127.0.0.1:40911",
            "dLegerSelfId=n0",
            "storePathRootDir=store/n0",
            "storePathCommitLog=log/n0",
        ];
        let reloaded = load_config(
            load_config(settings.map(|setting| format!("--set={setting}"))).start_options.unwrap(),
        );
        let here = std::env::current_dir().unwrap();
        assert_eq!(
            [reloaded.root_dir(), reloaded.commit_log_dir()],
            [here.join("store/n0"), here.join("log/n0")]
        );
    }
}

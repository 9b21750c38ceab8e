//! The command `mqproxy [-n addresses] [-pc file] [-c file] [-p] [-m] [-h]`.
//!
//! Invariant: an error prints one line on stderr, exits non-zero, and leaves nothing running.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use daemon::command::{self, ServerOptions, print_line};
use daemon::config::read_file;
use daemon::{BindReport, Properties, Shutdown};
use net::Network;
use runtime::Runtime;

use crate::cli::broker_command::network_runtime;
use crate::cli::proxy_file::{ProxyFile, is_proxy_setting, with_long_options};
use crate::config::Config;
use crate::config::add_name_servers;
use crate::error::BrokerError;
use crate::server::proxy::Proxy;

/// A gRPC endpoint for RocketMQ's 5.x clients that serves all brokers of a cluster, and stores nothing.
#[derive(Debug, Parser)]
#[command(name = "mqproxy", version)]
struct Arguments {
    /// Configuration file, JSON; also -pc. [default: conf/rmq-proxy.json under ROCKETMQ_HOME, if it exists]
    #[arg(long = "proxyConfigPath", value_name = "file")]
    config_file: Option<PathBuf>,
    /// A broker's configuration file. The keys that a proxy has too apply, unless the JSON file sets them.
    #[arg(short = 'c', long = "configFile", value_name = "file")]
    broker_file: Option<PathBuf>,
    /// Only `cluster`; also -pm. For RocketMQ's local mode, start mqbroker.
    #[arg(long = "proxyMode", value_name = "mode", value_parser = ["cluster"], ignore_case = true)]
    _mode: Option<String>,
    #[command(flatten)]
    options: ServerOptions,
    /// Name servers, separated by semicolons; overrides the configuration file and NAMESRV_ADDR.
    #[arg(short = 'n', long = "namesrvAddr", value_name = "addresses")]
    namesrv_addr: Option<String>,
}

/// Runs `mqproxy`; `arguments` begin with the program's name.
pub fn run_proxy_command(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    command::run("mqproxy", with_long_options(arguments), serve)
}

fn serve(arguments: &Arguments) -> Result<(), BrokerError> {
    arguments.options.check_positional_arguments("mqproxy", arguments.config_file.is_some())?;
    let (config, report) = load(arguments)?;
    if let Some(important_only) = arguments.options.print_mode() {
        command::print_warnings(&report);
        config.protection().notice().iter().for_each(|notice| print_line(&format!("# {notice}")));
        let all = config.effective(&config.identity(), important_only);
        print_line(
            Properties::from_iter(all.iter().filter(|(key, _)| is_proxy_setting(key))).to_text().trim_end(),
        );
        return Ok(());
    }
    arguments.options.prepare_start(
        "proxy",
        &config.broker.log_directory,
        &[config.protection()],
        &report,
    )?;
    daemon::raise_open_files_limit();
    network_runtime()?.block_on(async {
        let shutdown = Shutdown::on_signals()?;
        let proxy = Proxy::start(config, Runtime::system(), &Network::default())?;
        // Start scripts wait for this RocketMQ text.
        let line = format!("rocketmq-proxy startup successfully: serving gRPC on {}", proxy.local_addr());
        command::announce_startup(&["proxy"], &line);
        daemon::notify::ready();
        shutdown.requested().await;
        proxy.stop_unless_hurried(&shutdown).await;
        tracing::info!("stopped");
        Ok(())
    })
}

fn load(arguments: &Arguments) -> Result<(Config, BindReport), BrokerError> {
    let file = ProxyFile::read(arguments.config_file.as_deref())?;
    let of_broker = arguments.broker_file.as_deref().map(read_file).transpose()?.unwrap_or_default();
    let of_files = of_broker.iter().filter(|(key, _)| is_proxy_setting(key)).chain(file.settings().iter());
    let mut properties = Properties::from_iter(of_files);
    let (known, unknown): (Vec<_>, Vec<_>) =
        arguments.options.settings.iter().partition(|(key, _)| is_proxy_setting(key));
    known.into_iter().for_each(|(key, value)| properties.insert(key, value));
    add_name_servers(&mut properties, arguments.namesrv_addr.as_deref());
    daemon::add_open_to_all_from_env(&mut properties)?;
    let ignored = daemon::tls::add_file_and_java_settings(&mut properties)?;
    let (config, mut report) = Config::parse(&properties)?;
    report.ignored_with_advice.extend(ignored);
    file.report(&mut report, false);
    report.unknown.extend(unknown.into_iter().map(|(key, _)| key.clone()));
    Ok((config, report))
}

//! The command line `mqnamesrv [-c file] [-n addresses] [-p] [-m] [-h]`.
//!
//! Called by `mqnamesrv`, and by `mqlocal`, which re-executes itself as a name server.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use daemon::command::{self, ServerOptions, print_line};
use daemon::suggestion::suggestions_by_name;
use daemon::{BindReport, Shutdown};
use disk::RealDisk;
use net::Network;
use runtime::Runtime;

use crate::config::Config;
use crate::error::NamesrvError;
use crate::name_server::NameServer;
use crate::other_machines;

/// Threads for sockets and timers. Two suffice, because every request is a lookup.
const THREADS: usize = 2;

/// A RocketMQ-compatible name server: brokers register with it, and clients query it for topic routes.
#[derive(Debug, Parser)]
#[command(name = "mqnamesrv", version)]
struct Arguments {
    /// Configuration file in Java properties format.
    #[arg(short = 'c', long = "configFile", value_name = "file")]
    config_file: Option<PathBuf>,
    #[command(flatten)]
    options: ServerOptions,
    /// Ignored; accepted for compatibility with RocketMQ.
    #[arg(short = 'n', long = "namesrvAddr", value_name = "addresses")]
    _namesrv_addr: Option<String>,
}

/// Runs the command; `arguments` begin with the program's name.
pub fn run_command(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    command::run("mqnamesrv", arguments, serve)
}

fn serve(arguments: &Arguments) -> Result<(), NamesrvError> {
    arguments.options.check_positional_arguments("mqnamesrv", arguments.config_file.is_some())?;
    let (config, bound) = load(arguments)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build();
    let runtime = runtime.map_err(NamesrvError::Thread)?;
    runtime.block_on(other_machines::check(&config, &Network::Tcp, Arc::new(RealDisk)))?;
    if let Some(important_only) = arguments.options.print_mode() {
        command::print_warnings(&bound);
        config.protection().notice().iter().for_each(|notice| print_line(&format!("# {notice}")));
        print_line(config.effective(important_only).to_text().trim_end());
        return Ok(());
    }
    arguments.options.prepare_start(
        "namesrv",
        &config.namesrv.log_directory,
        &[config.protection()],
        &bound,
    )?;
    runtime.block_on(async {
        let shutdown = Shutdown::on_signals()?;
        let server = NameServer::start(config, &Runtime::system(), &Network::Tcp, Arc::new(RealDisk))?;
        let line =
            format!("The Name Server boot success. serializeType=JSON, address {}", server.local_addr());
        command::announce_startup(&["namesrv"], &line);
        daemon::notify::ready();
        shutdown.requested().await;
        server.stop().await;
        tracing::info!("stopped");
        Ok(())
    })
}

/// Loads the configuration. If it comes from a file, changes at run time are written to that file.
fn load(arguments: &Arguments) -> Result<(Config, BindReport), NamesrvError> {
    let mut config = Config::default();
    let file = arguments.config_file.as_deref();
    let mut properties = arguments.options.properties(file)?;
    let ignored = daemon::tls::add_file_and_java_settings(&mut properties)?;
    let mut bound = config.update(&properties)?;
    bound.ignored_with_advice.extend(ignored);
    config.unknown_settings = suggestions_by_name(&bound.unknown, &bound.known);
    if let Some(file) = file {
        config.namesrv.config_store_path = file.display().to_string();
    }
    Ok((config, bound))
}

//! `mqlocal`: a whole cluster on one machine with one command, for trials and demos.
//!
//! It re-executes itself as each server (`mqlocal namesrv -c file`, `mqlocal broker -c file`), because a demo can kill
//! only child processes, and `cargo run --bin mqlocal` builds no other program. For the same reason,
//! `mqlocal mqadmin …` runs mqadmin. This file parses the command line and runs the stages: layout (ports and files) →
//! cluster (processes) → resources → demo or live stats → stop.

mod access;
mod balancer;
mod cluster;
mod config_file;
mod demo;
mod format;
mod layout;
mod live;
mod passwords;
mod platform;
mod process;
mod programs;
mod resources;
mod screen;
mod stats;
mod test_cluster;
mod welcome;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use daemon::Shutdown;
use daemon::output::print_error;

use crate::access::BrokerAccess;
use crate::cluster::LocalCluster;
use crate::demo::DemoPlan;
use crate::layout::{ClusterLayout, PortChoice, Topology};
use crate::process::ServerRole;
use crate::resources::LocalResources;
use crate::screen::Screen;

/// A broker makes a handful of small allocations for each message on one thread, and frees them on another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A RocketMQ-compatible cluster on this machine: a name server, a Raft group of three replicas, and a web console.
#[derive(Debug, Parser)]
#[command(name = "mqlocal", version)]
struct Arguments {
    /// Run a single master instead of a Raft group.
    #[arg(long)]
    single: bool,
    /// Number of Raft groups. Each has its leader in a different process, so producers continue when one process fails.
    #[arg(long, value_name = "count", default_value_t = 1, conflicts_with = "single", value_parser = clap::value_parser!(u8).range(1..=layout::GROUPS_MAX as i64))]
    groups: u8,
    /// Directory for configuration, logs and messages.
    #[arg(long, value_name = "directory", default_value = "data")]
    dir: PathBuf,
    /// Use arbitrary free ports instead of 9876, 10901, 10911, 10921, 10931 and 8088.
    #[arg(long)]
    free_ports: bool,
    /// Create the topics, consumer groups and users of a resource file, or of a directory of them, and enforce the users'
    /// rules; can be repeated.
    #[arg(long, value_name = "file")]
    resources: Vec<String>,
    /// Override a setting of every broker for this run, such as autoCreateTopicEnable=false; can be repeated.
    #[arg(long = "set", value_name = "key=value", value_parser = broker_setting)]
    settings: Vec<(String, String)>,
    /// Send and consume messages while killing the leader, print the results, and exit with status 0 if no
    /// acknowledged message was lost.
    #[arg(long)]
    demo: bool,
    /// Number of messages that the demo sends.
    #[arg(long, value_name = "count", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    messages: u64,
    /// Message size of the demo, in bytes.
    #[arg(long, value_name = "bytes", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(16..=1_048_576))]
    size: u32,
    /// Maximum number of in-flight sends of the demo.
    #[arg(long, value_name = "count", default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=4096))]
    in_flight: u16,
}

/// Runs `mqlocal`, or the program that `argv[0]` names. `commit` is the Git commit that `--version` prints.
pub fn run_program(commit: Option<&'static str>) -> ExitCode {
    daemon::version::set_commit(commit);
    if let Some(status) = programs::run_by_name() {
        return status;
    }
    let mut arguments = std::env::args_os().skip(1);
    if std::env::args_os().nth(1).is_some_and(|word| word == welcome::ADMIN_SUBCOMMAND) {
        return admin::run_local_program(std::env::args().skip(2));
    }
    if std::env::args_os().nth(1).is_some_and(|word| word == trireme_testkit::wire::MODE) {
        return test_cluster::run(std::env::args_os().skip(1));
    }
    if let Some(role) = arguments.next().and_then(|word| ServerRole::from_subcommand(word.to_str()?)) {
        return serve(role, arguments);
    }
    match run(&daemon::flags::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&format!("mqlocal: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Parses one value of `--set`. A broker would warn of an unknown key only in its own log.
fn broker_setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = daemon::command::parse_setting(text)?;
    if config_file::LAYOUT_KEYS.contains(&key.as_str()) {
        return Err(format!("mqlocal manages {key}; use --dir or --free-ports, or start mqbroker yourself"));
    }
    // Check only the key: the brokers validate the value together with their other settings.
    if let Ok((_, bound)) = broker::Config::parse(&daemon::Properties::from_iter([(&key, &value)]))
        && !bound.unknown.is_empty()
    {
        return Err(format!("unknown broker setting {key}{}", daemon::suggestion::hint(&key, bound.known)));
    }
    Ok((key, value))
}

/// Runs one of the servers.
fn serve(role: ServerRole, arguments: impl Iterator<Item = OsString>) -> ExitCode {
    if let Err(status) = process::tie_to_parent() {
        return status;
    }
    let with_name = |name: &str| {
        std::iter::once(OsString::from(name)).chain(arguments).chain(process::inherited_settings())
    };
    match role {
        ServerRole::Namesrv => namesrv::run_command(with_name("mqnamesrv")),
        ServerRole::Broker => broker::run_command(with_name("mqbroker")),
        ServerRole::Console => web_console::run_command(with_name("mqconsole")),
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    daemon::output::start_writer_threads().context("starting threads")?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    // The future given to `block_on` stays on this thread, the main one, to which the servers are tied.
    runtime.context("starting threads")?.block_on(async {
        let (screen, shutdown) = (Screen::new(), Shutdown::on_signals()?);
        let topology = if arguments.single { Topology::Single } else { Topology::Group };
        let choice = if arguments.free_ports { PortChoice::Free } else { PortChoice::WellKnown };
        let layout = ClusterLayout::write(&arguments.dir, topology, arguments.groups.into(), choice)?;
        layout.notices.iter().for_each(|notice| print_error(notice));
        let resources = LocalResources::read(&arguments.resources, &layout.directory)?;
        let mut settings = resources.as_ref().map(LocalResources::broker_settings).unwrap_or_default();
        settings.extend(arguments.settings.iter().cloned());
        let mut cluster = LocalCluster::start(layout, &settings)?;
        let outcome = supervise(&mut cluster, resources, &screen, arguments, &shutdown).await;
        let stopped = cluster.stop(&screen).await;
        outcome.and(stopped)
    })
}

/// Runs the demo or shows live stats, from the servers' start until they are to be stopped.
async fn supervise(
    cluster: &mut LocalCluster,
    resources: Option<LocalResources>,
    screen: &Screen,
    arguments: &Arguments,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    let ready = tokio::select! {
        ready = cluster.wait_until_ready() => ready?,
        () = shutdown.requested() => return Ok(()),
    };
    let mut resources_notice = None;
    if let Some(resources) = resources {
        let passwords = welcome::passwords_notice(&resources.generated_passwords());
        let changes = tokio::select! {
            changes = cluster.apply(resources) => changes?,
            () = shutdown.requested() => return Ok(()),
        };
        resources_notice = Some(welcome::changes_notice(&arguments.resources, changes) + &passwords);
    }
    let description = match cluster.layout.groups.len() {
        0 => "a name server and one master".to_owned(),
        1 => "a name server and three replicas of one group".to_owned(),
        groups => format!("a name server and {groups} groups, each with a replica in n0, n1 and n2"),
    };
    let flush = cluster.settings.get("flushDiskType").unwrap_or_default();
    screen.print(&format!("Trireme: {description} ({flush}), ready after {:.2} s", ready.as_secs_f64()));
    if cfg!(debug_assertions) {
        screen.print("This is a debug build. For full performance, use: cargo run --release");
    }
    screen.print(&welcome::server_table(&cluster.layout, &cluster.pids()));
    resources_notice.iter().for_each(|notice| screen.print(notice));
    if arguments.demo {
        let plan = DemoPlan::new(arguments.messages, arguments.size as usize, arguments.in_flight.into());
        return demo::run(cluster, screen, plan, shutdown).await;
    }
    if !matches!(cluster.access, BrokerAccess::Open) {
        screen.print(&welcome::users_notice(&cluster.layout));
    }
    let program = std::env::args().next().unwrap_or_else(|| "mqlocal".to_owned());
    screen.print(&welcome::next_steps(&cluster.layout, &cluster.access, &program));
    live::watch(cluster, screen, shutdown).await
}

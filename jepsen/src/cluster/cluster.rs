//! The running cluster that the workloads use and that the fault injector disturbs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use launcher::{Process, ProcessState};
use workloads::Rng;
use workloads::check::panics::ServerLog;
use workloads::view::{Member, Mode};

use super::config::{self, Retention, StoreConfig};
use super::image::DiskImage;
use super::ledger::CleanupLedger;
use super::tool;
use super::topology::{AddressRange, Topology};
use crate::error::{Error, Result};
use crate::net::{LinkEffect, Links, Namespaces, Proxy};
use crate::schedule::Release;

/// Address ranges that are tried before giving up.
const RANGE_ATTEMPTS_MAX: u32 = 60;

/// Mounts the file `$0` over the file `$1`, and runs the other arguments.
const BIND_MOUNT_SCRIPT: &str = "mount --bind \"$0\" \"$1\" && shift && exec \"$@\"";

/// The settings of a run's cluster.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// The replication and flush mode.
    pub mode: Mode,
    /// Whether the servers have the settings, users and host names of a cluster from `mqadmin initCluster`.
    pub is_generated: bool,
    /// How many name servers.
    pub name_servers: u32,
    /// Queues of the topic.
    pub queues: u32,
    /// Where `mqbroker` and `mqnamesrv` are.
    pub binaries: PathBuf,
    /// The directory of the previous release's `mqbroker`, if the brokers start on that release.
    pub previous_binaries: Option<PathBuf>,
    /// Where logs and configurations go.
    pub results: PathBuf,
    /// Whether servers run in network namespaces rather than on loopback.
    pub namespaces: bool,
    /// Size of each store's own file system, if it has one.
    pub image_bytes: Option<u64>,
    /// Size of commit log files.
    pub segment_bytes: u64,
    /// When old files are deleted.
    pub retention: Retention,
    /// Name of a planted bug, for builds that contain some.
    pub plant: Option<String>,
    /// The seed of the proxies' random numbers.
    pub seed: u64,
}

/// A cluster of real processes. Dropping it removes everything that it created.
#[derive(Debug)]
pub struct Cluster {
    /// The members and their addresses.
    pub topology: Arc<Topology>,
    /// The settings it was made from.
    pub settings: ClusterSettings,
    /// The links between its members.
    pub links: Links,
    servers: Vec<Mutex<Process>>,
    /// Server exits that the harness did not cause: the member, its status and time, and whether a fault explains the
    /// exit.
    exits: Mutex<Vec<(Member, String, bool)>>,
    proxies: Mutex<Vec<Proxy>>,
    images: Vec<Mutex<Option<DiskImage>>>,
    namespaces: Option<Namespaces>,
    ledger: CleanupLedger,
    work_dir: PathBuf,
    boot_count: AtomicU64,
    /// Whether only the first broker runs, as a single master, because its Raft group does not exist yet.
    is_classic: AtomicBool,
}

impl Cluster {
    /// Sets up addresses, disks and configurations, and starts every server. Needs a tokio runtime.
    pub fn start(settings: ClusterSettings) -> Result<Self> {
        CleanupLedger::clear_dead_runs()?;
        let previous = settings.previous_binaries.iter().map(|directory| directory.join("mqbroker"));
        for path in
            ["mqbroker", "mqnamesrv"].map(|binary| settings.binaries.join(binary)).into_iter().chain(previous)
        {
            if !path.exists() {
                return Err(Error::BinaryMissing { path });
            }
        }
        let work_dir = create_work_dir()?;
        let ledger = CleanupLedger::open(&work_dir)?;
        let (topology, links, namespaces, proxies) = build_network(&settings, &ledger)?;
        let is_classic = AtomicBool::new(settings.mode == Mode::Bootstrapping);
        let mut cluster = Self {
            topology: Arc::new(topology),
            settings,
            links,
            servers: Vec::new(),
            exits: Mutex::default(),
            proxies: Mutex::new(proxies),
            images: Vec::new(),
            namespaces,
            ledger,
            work_dir,
            boot_count: AtomicU64::new(1),
            is_classic,
        };
        cluster.provision()?;
        for member in cluster.topology.name_server_members().chain(cluster.topology.brokers()) {
            cluster.start_member(member)?;
        }
        Ok(cluster)
    }

    /// Creates disk, configuration and command of every member.
    fn provision(&mut self) -> Result<()> {
        if self.topology.is_generated {
            write_file(&self.hosts_file(), &config::hosts(&self.topology))?;
        }
        for member in self.topology.members() {
            let name = self.topology.name(member);
            let home = self.work_dir.join(&name);
            create_dir(&home)?;
            let is_broker = member < self.topology.replicas;
            let store = self.disk_dir(member);
            let image = match self.settings.image_bytes.filter(|_| is_broker) {
                Some(bytes) => Some(DiskImage::create(
                    self.work_dir.join(format!("{name}.image")),
                    store.clone(),
                    bytes,
                    &self.ledger,
                )?),
                None => None,
            };
            self.images.push(Mutex::new(image));
            create_dir(&store)?;
            let keys = if is_broker {
                self.broker_keys(member)
            } else {
                config::name_server(&self.topology, member, &home)
            };
            keys.write(&self.config_path(member))?;
            if self.has_boot_id(member) {
                self.renew_boot_id(member)?;
            }
            let log = self.settings.results.join(format!("{name}.log"));
            self.servers.push(Mutex::new(Process::new(&name, self.command(member, Release::Previous), log)));
        }
        Ok(())
    }

    fn config_path(&self, member: Member) -> PathBuf {
        self.settings.results.join(format!("{}.properties", self.topology.name(member)))
    }

    fn hosts_file(&self) -> PathBuf {
        self.settings.results.join("hosts")
    }

    fn broker_keys(&self, member: Member) -> launcher::ServerSettings {
        let keys = StoreConfig {
            segment_bytes: self.settings.segment_bytes,
            retention: self.settings.retention,
            shares_disk: self.settings.image_bytes.is_none(),
        };
        let mode = if member == 0 && self.is_classic() { Mode::SingleSync } else { self.topology.mode };
        config::broker(&Topology { mode, ..(*self.topology).clone() }, member, &self.store_dir(member), keys)
    }

    /// Whether the Raft group of this cluster does not exist yet.
    pub fn is_classic(&self) -> bool {
        self.is_classic.load(Ordering::Relaxed)
    }

    /// Reconfigures the stopped single master as the first replica of a Raft group, and allows the other replicas to
    /// start.
    pub fn bootstrap_group(&self) -> Result<()> {
        self.is_classic.store(false, Ordering::Relaxed);
        Ok(self.broker_keys(0).write(&self.config_path(0))?)
    }

    fn has_boot_id(&self, member: Member) -> bool {
        self.settings.image_bytes.is_some() && member < self.topology.replicas
    }

    fn program(&self, member: Member) -> &'static str {
        if member < self.topology.replicas { "mqbroker" } else { "mqnamesrv" }
    }

    /// A member's command. Name servers are always of the current release.
    fn command(&self, member: Member, release: Release) -> Command {
        let mut args: Vec<String> = Vec::new();
        if let Some(namespaces) = &self.namespaces {
            args.extend(["ip", "netns", "exec"].map(str::to_owned));
            args.push(namespaces.name(member));
        }
        let bind_mounts = [
            self.has_boot_id(member).then(|| (self.boot_file(member), "/proc/sys/kernel/random/boot_id")),
            self.topology.is_generated.then(|| (self.hosts_file(), "/etc/hosts")),
        ];
        for (file, target) in bind_mounts.into_iter().flatten() {
            // Only this process sees the mount.
            args.extend(
                ["unshare", "--mount", "sh", "-c", BIND_MOUNT_SCRIPT, &file.display().to_string(), target]
                    .map(str::to_owned),
            );
        }
        let is_previous = release == Release::Previous && member < self.topology.replicas;
        let previous = self.settings.previous_binaries.as_ref().filter(|_| is_previous);
        args.push(
            previous.unwrap_or(&self.settings.binaries).join(self.program(member)).display().to_string(),
        );
        let mut command = tool::command(&args.iter().map(String::as_str).collect::<Vec<_>>());
        command.arg("-c").arg(self.config_path(member));
        command.env("HOME", &self.work_dir).env("ROCKETMQ_HOME", &self.work_dir);
        command.envs(self.settings.plant.iter().map(|plant| ("TRIREME_PLANT", plant)));
        command
    }

    /// Chooses the release of a broker's next start. In a run without a previous release that is always the current one.
    pub fn install(&self, member: Member, release: Release) {
        self.server(member).command = self.command(member, release);
    }

    /// Runs a member's command to completion, with a one-shot `option`.
    pub fn run_with_option(&self, member: Member, option: &str) -> Result<()> {
        let server = self.server(member);
        let args = std::iter::once(server.command.get_program()).chain(server.command.get_args());
        // Lossless: `command` built every argument from a string.
        let args: Vec<&str> = args.filter_map(|word| word.to_str()).chain([option]).collect();
        tool::run(&args).map(drop)
    }

    /// Locks a member's process.
    pub fn server(&self, member: Member) -> MutexGuard<'_, Process> {
        self.servers[member as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The file system of a member, if it has one of its own.
    pub fn image(&self, member: Member) -> MutexGuard<'_, Option<DiskImage>> {
        self.images[member as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a member, unless it runs.
    pub fn start_member(&self, member: Member) -> Result<()> {
        if self.is_classic() && (1..self.topology.replicas).contains(&member) {
            return Ok(());
        }
        let mut server = self.server(member);
        if server.state() == ProcessState::Down {
            self.ledger.record_process(server.start()?, self.program(member))?;
        }
        Ok(())
    }

    /// The members whose processes run and are not frozen.
    pub fn running(&self) -> Vec<Member> {
        self.topology
            .members()
            .filter(|member| self.server(*member).state() == ProcessState::Running)
            .collect()
    }

    /// The root directory of a member's disk.
    pub fn disk_dir(&self, member: Member) -> PathBuf {
        self.work_dir.join(self.topology.name(member)).join("disk")
    }

    /// A member's `storePathRootDir`: a subdirectory of the disk, because an ext4 root holds `lost+found`.
    pub fn store_dir(&self, member: Member) -> PathBuf {
        self.disk_dir(member).join("store")
    }

    /// A member's commit log.
    pub fn commit_log(&self, member: Member) -> PathBuf {
        self.store_dir(member).join("commitlog")
    }

    /// A directory for the fault injector's own copies.
    pub fn scratch_dir(&self, member: Member) -> PathBuf {
        self.work_dir.join(self.topology.name(member)).join("scratch")
    }

    /// Applies a fault's effect to the links, and to the namespaces if there are any.
    pub fn apply_link_fault(&self, fault: u32, effect: LinkEffect) -> Result<()> {
        self.links.add_effect(fault, effect);
        self.update_firewalls()
    }

    /// Removes a fault's effect.
    pub fn remove_link_fault(&self, fault: u32) -> Result<()> {
        self.links.remove_effect(fault);
        self.update_firewalls()
    }

    fn update_firewalls(&self) -> Result<()> {
        let Some(namespaces) = &self.namespaces else { return Ok(()) };
        let cuts = self.links.cuts();
        for member in self.topology.members() {
            let blocked = cuts
                .iter()
                .filter(|(_, to)| *to == member)
                .map(|(from, _)| self.topology.addresses.member(*from));
            namespaces.cut(member, &blocked.collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Records and returns the servers that have exited by themselves.
    pub fn poll_exits(&self, now: u64, explained: bool) -> Vec<Member> {
        self.topology.members().filter(|member| self.poll_exit(*member, now, explained)).collect()
    }

    /// Records the exit of a server that has exited by itself. Returns whether it has.
    pub fn poll_exit(&self, member: Member, now: u64, explained: bool) -> bool {
        let Some(status) = self.server(member).try_wait() else { return false };
        let exit = (member, format!("{status} at {now} us"), explained);
        self.exits.lock().unwrap_or_else(PoisonError::into_inner).push(exit);
        true
    }

    /// Removes all faults and starts every member.
    pub fn heal_all(&self) -> Result<()> {
        self.links.clear_effects();
        self.update_firewalls()?;
        for member in self.topology.members() {
            self.server(member).resume()?;
            self.start_member(member)?;
        }
        Ok(())
    }

    /// Freezes every broker.
    pub fn pause_all(&self) -> Result<()> {
        Ok(self.topology.brokers().try_for_each(|member| self.server(member).pause())?)
    }

    /// Kills every server.
    pub fn kill_all(&self) -> Result<()> {
        Ok(self.topology.members().try_for_each(|member| self.server(member).kill())?)
    }

    /// Gives one member a new boot id, as a reboot after a power cut would.
    pub fn renew_boot_id(&self, member: Member) -> Result<()> {
        let mut rng = Rng::new(self.boot_count.fetch_add(1, Ordering::Relaxed) ^ u64::from(member) << 32);
        let (a, b) = (rng.next_u64(), rng.next_u64());
        let (first, second, third) = (a >> 32, a >> 16 & 0xffff, a & 0xfff);
        let id = format!(
            "{first:08x}-{second:04x}-4{third:03x}-{:04x}-{:012x}\n",
            b >> 48 & 0x3fff | 0x8000,
            b & 0xffff_ffff_ffff
        );
        write_file(&self.boot_file(member), &id)
    }

    fn boot_file(&self, member: Member) -> PathBuf {
        self.work_dir.join(self.topology.name(member)).join("boot_id")
    }

    /// The logs of every server, for the panic check.
    pub fn logs(&self) -> Vec<ServerLog> {
        let exits = self.exits.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let log = |member: Member| {
            let server = self.server(member);
            let member_exits = exits.iter().filter(|(exited, ..)| *exited == member);
            let exits =
                member_exits.map(|(_, exit_status, explained)| (exit_status.clone(), *explained)).collect();
            // Logs may contain bytes of messages: those that are not UTF-8 are replaced.
            let text =
                std::fs::read(&server.log).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            ServerLog { member: server.name.clone(), text, exits }
        };
        self.topology.members().map(log).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in &self.servers {
            let _ = server.lock().unwrap_or_else(PoisonError::into_inner).kill();
        }
        self.proxies.lock().unwrap_or_else(PoisonError::into_inner).clear();
        for image in &self.images {
            image.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
        self.namespaces.take();
        let _ = std::fs::remove_dir_all(&self.work_dir);
    }
}

type Network = (Topology, Links, Option<Namespaces>, Vec<Proxy>);

/// Finds a free address range and builds the network on it.
fn build_network(settings: &ClusterSettings, ledger: &CleanupLedger) -> Result<Network> {
    let mut rng = Rng::new(u64::from(std::process::id()));
    let mut last_error = Error::NoAddresses { attempts: RANGE_ATTEMPTS_MAX };
    for _ in 0..RANGE_ATTEMPTS_MAX {
        let run = u8::try_from(rng.between(1, 250)).unwrap_or(1);
        let addresses = AddressRange { run, namespaces: settings.namespaces };
        if Path::new(&format!("/sys/class/net/tjb{run}")).exists() {
            continue;
        }
        let topology = Topology {
            mode: settings.mode,
            is_generated: settings.is_generated,
            replicas: settings.mode.replicas(),
            name_servers: settings.name_servers,
            addresses,
            topic: "JepsenTopic".to_owned(),
            queues: settings.queues,
        };
        match build_network_for(topology, settings, ledger) {
            Ok(network) => return Ok(network),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

fn build_network_for(
    topology: Topology,
    settings: &ClusterSettings,
    ledger: &CleanupLedger,
) -> Result<Network> {
    let namespaces = if settings.namespaces {
        ledger.record_namespaces(topology.addresses.run)?;
        let members: Vec<_> =
            topology.members().map(|member| (member, topology.addresses.member(member))).collect();
        Some(Namespaces::create(topology.addresses.run, &members, topology.addresses.harness())?)
    } else {
        None
    };
    let links = Links::between(topology.replicas + topology.name_servers);
    let mut rng = Rng::new(settings.seed).fork("proxies");
    let mut proxies = Vec::new();
    for route in topology.routes() {
        let (Some(forward), Some(reverse)) =
            (links.watch(route.from, route.to), links.watch(route.to, route.from))
        else {
            continue;
        };
        proxies.push(Proxy::start(route.listen, route.target, forward, reverse, rng.next_u64())?);
    }
    Ok((topology, links, namespaces, proxies))
}

fn create_work_dir() -> Result<PathBuf> {
    let home = CleanupLedger::home();
    create_dir(&home)?;
    let created = tempfile::Builder::new().prefix("run-").tempdir_in(&home);
    let created =
        created.map_err(|source| Error::File { action: "making a directory in", path: home, source })?;
    Ok(created.keep())
}

fn create_dir(path: &Path) -> Result<()> {
    std::fs::create_dir_all(path).map_err(|source| Error::File {
        action: "making",
        path: path.to_owned(),
        source,
    })
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).map_err(|source| Error::File {
        action: "writing",
        path: path.to_owned(),
        source,
    })
}

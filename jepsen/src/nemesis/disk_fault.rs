//! Disks whose contents change while their replica is down: flipped bits, cut files, old copies, an empty directory. Always on one
//! follower: a minority with damaged disks must cause no error.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use workloads::Rng;
use workloads::check::Finding;
use workloads::view::Member;

use super::injection::{Injection, Undo};
use super::injector::Injector;
use crate::cluster::{Cluster, Service, files, tool};
use crate::error::{Error, Result};
use crate::schedule::DiskFault;

/// A replica that refuses its disk does so within this time.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A slave that neither follows nor refuses yet, because the master's log is still the shorter one, does one of them within this time.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

/// The log line of a slave whose log is not a beginning of its master's.
const DIVERGED_LOG_LINE: &str = "this slave needs an empty store";

/// A group that has a majority elects a leader within this time.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica that was removed or emptied must join again within this time.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A replica restores an unreadable file within this time. Each of its entries costs several reads that fail.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);

/// A volume is mounted within this time: before or after the group has taken its replica in.
const UNMOUNTED_MS_MAX: u64 = 15_000;

/// Kills the member, damages its files and starts it again at once.
pub(super) fn inject(
    injector: &Injector,
    fault: DiskFault,
    member: Member,
    rng: &mut Rng,
) -> Result<Injection> {
    let cluster = &injector.cluster;
    let description = match fault {
        DiskFault::Wipe => return start_empty(injector, member, None),
        DiskFault::Unmount => {
            return start_empty(injector, member, Some(Duration::from_millis(rng.below(UNMOUNTED_MS_MAX))));
        }
        DiskFault::BitFlip => {
            cluster.server(member).kill()?;
            match flip_bit(cluster, member, rng)? {
                Some(description) => description,
                None => {
                    return Ok(Injection::indeterminate(
                        vec![member],
                        "its log is empty",
                        Undo::restart(&[member]),
                    ));
                }
            }
        }
        DiskFault::Truncate => {
            cluster.server(member).kill()?;
            match truncate(cluster, member, rng)? {
                Some(description) => description,
                None => {
                    return Ok(Injection::indeterminate(
                        vec![member],
                        "its log is empty",
                        Undo::restart(&[member]),
                    ));
                }
            }
        }
        DiskFault::Stale => restore_stale_copy(injector, member)?,
        DiskFault::Unreadable => return make_unreadable(injector, member, rng),
    };
    cluster.start_member(member)?;
    let undo = Undo { start: vec![member], rebuild: vec![member], ..Undo::default() };
    Ok(Injection::installed(vec![member], format!("n{member}: {description}"), undo))
}

/// Restarts a member without its store, and with it again after `mounted_after`. A replica has to become a voter with no command.
fn start_empty(injector: &Injector, member: Member, mounted_after: Option<Duration>) -> Result<Injection> {
    let cluster = &injector.cluster;
    let (root, volume) = (cluster.store_dir(member), cluster.disk_dir(member).join("unmounted"));
    let rename =
        |from: &Path, to: &Path| std::fs::rename(from, to).map_err(|source| file_error(from, source));
    cluster.server(member).kill()?;
    let description = if let Some(time) = mounted_after {
        rename(&root, &volume)?;
        cluster.start_member(member)?;
        injector.wait(time);
        cluster.server(member).kill()?;
        remove(&root)?;
        rename(&volume, &root)?;
        format!("n{member}: its volume is missing for {time:?}")
    } else {
        wipe(cluster, member)?;
        format!("n{member}: its disk is empty")
    };
    cluster.start_member(member)?;
    if cluster.topology.mode.is_raft() && !wait_until_leader(injector, member) {
        let mut finding = Finding::new("liveness");
        finding.add_anomaly("a replica does not become a voter", || description.clone());
        injector.add_finding(finding);
    }
    Ok(Injection::installed(vec![member], description, Undo::default()))
}

/// Whether a replica accepts the leadership in time, which only a voter with the whole log does.
fn wait_until_leader(injector: &Injector, member: Member) -> bool {
    let (deadline, name) = (Instant::now() + JOIN_TIMEOUT, injector.cluster.topology.name(member));
    while Instant::now() < deadline && !injector.is_stopping() {
        injector.wait(Duration::from_secs(2));
        match injector.wait_for_leader(ELECTION_TIMEOUT) {
            Some(leader) if leader == member => return true,
            Some(leader) if injector.block_on(injector.probe.transfer_leader(leader, &name)) => return true,
            Some(_) | None => {}
        }
    }
    false
}

/// A replica may refuse a damaged disk. Then an operator gives it an empty one, and so does this function.
pub(super) fn rebuild_if_disk_rejected(injector: &Injector, member: Member) -> Result<()> {
    let cluster = &injector.cluster;
    let deadline = Instant::now() + REJECTION_TIMEOUT;
    while Instant::now() < deadline {
        cluster.poll_exit(member, 0, true);
        if cluster.server(member).pid().is_none() {
            return rebuild(injector, member).map(|_| ());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// A slave does not follow a master that lost messages which the slave has, and logs it. Then an operator gives the slave an empty store,
/// and so does this function.
pub(super) fn rebuild_if_diverged(injector: &Injector, slave: Member) -> Result<()> {
    let cluster = &injector.cluster;
    let log = cluster.server(slave).log.clone();
    let read = |log: &Path| std::fs::read(log).map_err(|source| file_error(log, source));
    let (before, end) = (read(&log)?.len(), files::log_end(&cluster.commit_log(slave))?);
    let deadline = Instant::now() + DIVERGENCE_TIMEOUT;
    while Instant::now() < deadline && !injector.is_stopping() {
        let text = read(&log)?;
        let new_output = String::from_utf8_lossy(&text[before..]);
        if new_output.contains(DIVERGED_LOG_LINE) {
            return rebuild(injector, slave).map(|_| ());
        }
        if files::log_end(&cluster.commit_log(slave))? > end {
            return Ok(());
        }
        injector.wait(Duration::from_millis(100));
    }
    Ok(())
}

/// Replaces a lost disk as an operator does: the replica leaves the group, starts empty, and joins again under its new identity. Returns
/// the reason if that was not possible.
pub(super) fn rebuild(injector: &Injector, member: Member) -> Result<Option<String>> {
    let cluster = &injector.cluster;
    if !cluster.topology.mode.is_raft() {
        cluster.server(member).kill()?;
        wipe(cluster, member)?;
        cluster.start_member(member)?;
        return Ok(None);
    }
    let leader = injector.wait_for_leader(ELECTION_TIMEOUT).filter(|leader| *leader != member);
    let Some(leader) = leader else { return Ok(Some("no other replica leads".to_owned())) };
    // The disk is emptied only when its replica has left the group. Otherwise a fault of another replica would cost the group its majority.
    if !remove_member(injector, leader, member) {
        return Ok(Some(format!("n{leader} does not remove n{member}, which keeps its disk")));
    }
    join_empty(injector, leader, member)
}

/// Empties the disk of a replica that is no member, and adds it to the group. Returns why that failed.
pub(super) fn join_empty(injector: &Injector, leader: Member, member: Member) -> Result<Option<String>> {
    let cluster = &injector.cluster;
    cluster.server(member).kill()?;
    wipe(cluster, member)?;
    cluster.start_member(member)?;
    let (deadline, name) = (Instant::now() + JOIN_TIMEOUT, cluster.topology.name(member));
    while Instant::now() < deadline && !injector.is_stopping() {
        let leader = injector.wait_for_leader(ELECTION_TIMEOUT).unwrap_or(leader);
        // The leader reaches it through their own link.
        let address = cluster.topology.route(leader, member, Service::Raft).listen;
        if injector.block_on(injector.probe.add_replica(leader, &name, address)) {
            return Ok(None);
        }
        injector.wait(Duration::from_millis(500));
    }
    Ok(Some(format!("n{member} was removed and is not taken back")))
}

/// Asks the current leader to remove the member, until one does.
fn remove_member(injector: &Injector, leader: Member, member: Member) -> bool {
    let (deadline, name) = (Instant::now() + JOIN_TIMEOUT, injector.cluster.topology.name(member));
    while Instant::now() < deadline && !injector.is_stopping() {
        let leader = injector.wait_for_leader(ELECTION_TIMEOUT).unwrap_or(leader);
        if leader != member && injector.block_on(injector.probe.remove_replica(leader, &name)) {
            return true;
        }
        injector.wait(Duration::from_millis(500));
    }
    false
}

fn wipe(cluster: &Cluster, member: Member) -> Result<()> {
    if let Some(image) = cluster.image(member).as_mut() {
        return image.wipe();
    }
    remove(&cluster.store_dir(member))
}

/// Flips one bit somewhere in the first three quarters of the log, which are durable.
fn flip_bit(cluster: &Cluster, member: Member, rng: &mut Rng) -> Result<Option<String>> {
    let Some((first, end)) = log_range(cluster, member)? else { return Ok(None) };
    let position = first + rng.below((end - first) * 3 / 4);
    let bit = rng.below(8);
    let file = open_segment_at(cluster, member, position)?;
    let mut byte = [0];
    file.0
        .read_exact_at(&mut byte, file.1)
        .map_err(|source| file_error(&cluster.commit_log(member), source))?;
    byte[0] ^= 1 << bit;
    file.0.write_all_at(&byte, file.1).map_err(|source| file_error(&cluster.commit_log(member), source))?;
    Ok(Some(format!("bit {bit} of byte {position} of {first}..{end} is flipped")))
}

/// Cuts the newest file of the log somewhere inside its records.
fn truncate(cluster: &Cluster, member: Member, rng: &mut Rng) -> Result<Option<String>> {
    let Some((first, end)) = log_range(cluster, member)? else { return Ok(None) };
    let position = end - 1 - rng.below((end - first) / 4 + 1);
    let file = open_segment_at(cluster, member, position)?;
    file.0.set_len(file.1).map_err(|source| file_error(&cluster.commit_log(member), source))?;
    Ok(Some(format!("its log of {first}..{end} ends at {position}")))
}

/// Makes an old file of the log unreadable. The replica has to restore it from the others by itself, without a new disk.
fn make_unreadable(injector: &Injector, member: Member, rng: &mut Rng) -> Result<Injection> {
    let cluster = &injector.cluster;
    if cluster.image(member).is_none() {
        return Ok(Injection::skipped("the store has no file system of its own"));
    }
    let directory = cluster.commit_log(member);
    let listed = std::fs::read_dir(&directory).map_err(|source| file_error(&directory, source))?;
    let mut files: Vec<_> = listed.filter_map(|entry| Some(entry.ok()?.path())).collect();
    files.sort();
    // The newest file was created ahead, and the broker is writing to the one before it.
    files.truncate(files.len().saturating_sub(2));
    if files.is_empty() {
        return Ok(Injection::skipped(format!("the log of n{member} has no old file")));
    }
    let path = files.swap_remove(rng.below(files.len() as u64) as usize);
    cluster.server(member).kill()?;
    if let Some(image) = cluster.image(member).as_mut() {
        let relative_path = path.strip_prefix(image.path()).unwrap_or(&path).to_owned();
        image.make_unreadable(&relative_path, &cluster.scratch_dir(member))?;
    }
    cluster.start_member(member)?;
    let description = format!("n{member}: {} cannot be read", path.display());
    // Until the replica runs again, the next fault could take the last copy of that file.
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    while injector.role(member).is_none() && !injector.is_stopping() {
        if Instant::now() > deadline {
            let mut finding = Finding::new("liveness");
            finding.add_anomaly("a replica does not restore an unreadable file", || description.clone());
            injector.add_finding(finding);
            break;
        }
        injector.wait(Duration::from_millis(200));
    }
    Ok(Injection::installed(vec![member], description, Undo::restart(&[member])))
}

/// Copies the member's directory, lets the member run for a while, and restores the copy.
fn restore_stale_copy(injector: &Injector, member: Member) -> Result<String> {
    let cluster = &injector.cluster;
    let (root, copy) = (cluster.store_dir(member), cluster.scratch_dir(member));
    cluster.server(member).kill()?;
    remove(&copy)?;
    tool::run(&["cp", "-a", "--sparse=always", &root.display().to_string(), &copy.display().to_string()])?;
    cluster.start_member(member)?;
    injector.wait(Duration::from_secs(4));
    cluster.server(member).kill()?;
    remove(&root)?;
    tool::run(&["cp", "-a", "--sparse=always", &copy.display().to_string(), &root.display().to_string()])?;
    Ok("its disk is as it was four seconds ago".to_owned())
}

fn log_range(cluster: &Cluster, member: Member) -> Result<Option<(u64, u64)>> {
    let directory = cluster.commit_log(member);
    if !directory.exists() {
        return Ok(None);
    }
    let digest = files::read_log("damaged", &directory)?.digest;
    Ok((digest.end > digest.first).then_some((digest.first, digest.end)))
}

/// The file that contains a position of the log, and the offset in it.
pub(super) fn open_segment_at(
    cluster: &Cluster,
    member: Member,
    position: u64,
) -> Result<(std::fs::File, u64)> {
    let segment_bytes = cluster.settings.segment_bytes;
    let start = position - position % segment_bytes;
    let path = cluster.commit_log(member).join(format!("{start:020}"));
    let file =
        OpenOptions::new().read(true).write(true).open(&path).map_err(|source| file_error(&path, source))?;
    Ok((file, position - start))
}

fn remove(path: &Path) -> Result<()> {
    if path.exists() {
        std::fs::remove_dir_all(path).map_err(|source| file_error(path, source))?;
    }
    Ok(())
}

pub(super) fn file_error(path: &Path, source: std::io::Error) -> Error {
    Error::File { action: "damaging", path: path.to_owned(), source }
}

//! `backup`: copies the stores of brokers that run on this machine (docs/adr/0045). Trireme's own.
//!
//! The command reads the files itself, and asks the broker only how far its log is final. No request names a path.
//!
//! Always true: a backup has its name only when it is complete, on the disk, and its log matches its checksums. It has every message that was acknowledged before the
//! command began and has not expired since, and no file in it refers to a later position than the end of its log.

mod copy;
mod log_copy;
mod partial;
mod room;
mod small_files;
mod source;

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use diagnostics::BULK_READ_BYTES;
use protocol::body::BrokerData;
use protocol::json::Json;

use self::copy::FileCopy;
use self::log_copy::LogCopy;
use self::partial::{create_partial, partial_of, take_partial};
use self::source::{Source, is_local};
use crate::broker_options::{find, is_address};
use crate::call::{Call, Command};
use crate::options::Opt;
use crate::output::Shown;
use crate::session::MASTER_ID;

pub(crate) const COMMAND: Command = Command {
    name: "backup",
    about: "Copy the stores of the replicas and masters that run on this machine.",
    options: &[
        Opt::value("b", "brokerAddr", "the store of this broker (name or address)").one_of(),
        Opt::value("c", "clusterName", "a store of every broker name of this cluster")
            .one_of()
            .or_only_cluster(),
        Opt::value("d", "directory", "gets a new directory for each broker name").required(),
        Opt::value("s", "store", "with -b: where this command sees the store [default: storePathRootDir]"),
        Opt::value("", "timeout", "seconds to wait for a replica to catch up [default: 60]"),
    ],
    run: |call| Box::pin(run(call)),
};

/// How often the copy continues after retention has overtaken it, or after a leader change.
const ROUNDS_MAX: u32 = 20;
/// How often a damaged segment is copied again.
const REPAIRS_MAX: u32 = 3;
/// An error names so many damaged positions.
const NAMED_MAX: usize = 10;

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let given = call.given;
    ensure!(given.has("b") || !given.has("s"), "-s needs -b");
    let (directory, store) = (Path::new(given.need("d")), given.value("s").map(Path::new));
    let timeout = Duration::from_secs(given.number::<u32>("timeout")?.unwrap_or(60).into());
    let mut failures = Vec::new();
    let brokers = brokers(&call).await?;
    let is_repeated = begin(directory, &Vec::from_iter(brokers.iter().map(|(name, _)| name.as_str())));
    for (name, address) in brokers {
        if is_repeated && let Some(began) = time_of(&directory.join(&name)) {
            crate::complain(&format!(
                "keeping the backup of {name} that an earlier command completed; it lacks the messages since {began}\n"
            ));
            continue;
        }
        let one = async {
            let address = address.context("it has no running replica or master on this machine")?;
            back_up(&Source::of(call.session, address, store, timeout).await?, directory).await
        };
        // One failure keeps no other store from being copied.
        match one.await {
            Ok((text, shown)) => call.out.show(&text, shown).and_then(|()| call.out.flush())?,
            Err(error) => failures.push(format!("no backup of {name}: {}", crate::sentence(&error))),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// What the options name, each with its address on this machine.
async fn brokers(call: &Call<'_>) -> anyhow::Result<Vec<(String, Option<String>)>> {
    let on_this_machine = |broker: BrokerData| {
        let local = broker.broker_addrs.into_iter().filter(|(_, address)| is_local(address));
        (broker.broker_name, local.min_by_key(|(id, _)| *id != MASTER_ID).map(|(_, address)| address))
    };
    match call.given.value("b") {
        Some(address) if is_address(address) => {
            return Ok(vec![(address.to_owned(), Some(address.to_owned()))]);
        }
        Some(name) => return Ok(vec![on_this_machine(find(call.session, name).await?)]),
        None => {}
    }
    let brokers = call.session.cluster(call.given.need("c")).await?.into_iter().map(on_this_machine);
    let lost = call
        .session
        .lost_brokers()
        .await?
        .into_iter()
        .filter(|(_, lost)| lost.cluster == call.given.need("c"));
    Ok(brokers.chain(lost.map(|(name, _)| (name, None))).collect())
}

/// Returns whether an earlier command has left some of these names unfinished.
///
/// A new backup of several names first creates the unfinished directory of each, so it can be repeated wherever it ends. It does not
/// do so beside an older backup, which the next command would then keep.
fn begin(directory: &Path, names: &[&str]) -> bool {
    let missing = Vec::from_iter(names.iter().filter(|name| !directory.join(name).exists()));
    let is_repeated = missing.iter().any(|name| partial_of(directory, name).exists());
    if names.len() > 1 && (is_repeated || missing.len() == names.len()) {
        for name in missing.into_iter().filter(|name| !name.contains('/')) {
            // The backup of that name reports the error.
            drop(create_partial(&partial_of(directory, name)));
        }
    }
    is_repeated
}

/// When a complete backup began.
fn time_of(backup: &Path) -> Option<String> {
    let description: serde_json::Value =
        serde_json::from_slice(&fs::read(backup.join("backup.json")).ok()?).ok()?;
    description["began"].as_str().filter(|_| backup.join("SHA256SUMS").exists()).map(str::to_owned)
}

/// Makes the backup in a new directory, and returns what to show.
async fn back_up(source: &Source<'_>, directory: &Path) -> anyhow::Result<(String, Shown)> {
    let (target, partial) = (directory.join(&source.name), partial_of(directory, &source.name));
    ensure!(!target.exists(), "{} exists already: choose another directory", target.display());
    let was_unfinished = partial.exists();
    let _lock = take_partial(&partial).with_context(|| format!("cannot create {}", partial.display()))?;
    let copied = match fill(source, &partial).await {
        Ok((bytes, description, damage)) if damage.is_empty() => Ok((bytes, description)),
        Ok((.., damage)) => {
            Err(keep_damaged(&partial, &directory.join(format!("{}.damaged", source.name)), &damage))
        }
        Err(error) => {
            drop(fs::remove_dir_all(&partial));
            Err(error)
        }
    };
    if copied.is_err() && was_unfinished {
        drop(create_partial(&partial));
    }
    let (bytes, description) = copied?;
    fs::rename(&partial, &target)?;
    File::open(directory)?.sync_all()?;
    let kind =
        source.node.as_ref().map_or_else(|| "classic master".to_owned(), |node| format!("replica {node}"));
    let text = format!("Backed up {} ({kind}) to {}: {bytes} bytes of log.\n", source.name, target.display());
    Ok((text, description.text("directory", &target.to_string_lossy())))
}

/// Keeps a damaged copy under another name, because it may be the only one of all other messages. Returns the error.
fn keep_damaged(partial: &Path, kept: &Path, damage: &[u64]) -> anyhow::Error {
    let outcome = match fs::rename(partial, kept) {
        Ok(()) => format!("The copy with the damage is {}", kept.display()),
        Err(error) => {
            drop(fs::remove_dir_all(partial));
            format!("The copy cannot be kept as {}: {error}", kept.display())
        }
    };
    let (count, named) = (damage.len(), &damage[..damage.len().min(NAMED_MAX)]);
    anyhow!(
        "its commit log is corrupt at {count} positions {named:?}, and was not repaired: check its disk, and back up another replica if \
         there is one. {outcome}"
    )
}

/// Checks the copied log, and has a replica repair what is damaged. Returns the positions that stay damaged.
async fn verify(source: &Source<'_>, log: &mut LogCopy) -> anyhow::Result<Vec<u64>> {
    let mut left = Vec::new();
    for segment in log.starts() {
        let mut damage = log.damage(segment)?;
        for _ in 0..REPAIRS_MAX {
            if damage.is_empty() {
                break;
            }
            for position in damage.iter().take(NAMED_MAX).filter(|_| source.node.is_some()) {
                // The next check shows whether it has helped.
                drop(source.read_at(*position).await);
            }
            log.copy_again(segment)?;
            damage = log.damage(segment)?;
        }
        left.extend(damage);
    }
    Ok(left)
}

/// Fills an empty directory. Returns the bytes of the log, the content of `backup.json`, and where the log is damaged.
async fn fill(source: &Source<'_>, target: &Path) -> anyhow::Result<(u64, Shown, Vec<u64>)> {
    let start = log_copy::segments(&source.log_directory)?.first().copied().unwrap_or(0);
    let end = source.final_end(source.catch_up().await?).await?.unwrap_or(start);
    room::check(source, target, end.saturating_sub(start) + small_files::bytes(&source.root)?)?;
    let began = jiff::Timestamp::now();
    let mut log = LogCopy::new(&source.log_directory, target)?;
    let mut files = copy_consistently(source, target, &mut log).await?;
    log.finish()?;
    let damage = verify(source, &mut log).await?;
    // Nothing can replace the manifest of a replica's log.
    raft_log::LogLabel::read(&disk::RealDisk, &target.join(store_dir::mark::RAFT))
        .context("its Raft files are corrupt: check its disk, and back up another replica")?;
    let (start, end) = log.range();
    let description = Shown::default()
        .text("brokerName", &source.name)
        .text("clusterName", &source.cluster)
        .text("kind", if source.node.is_some() { "replica" } else { "classic master" })
        .value("dLegerSelfId", &source.node.clone().unwrap_or_default())
        .text("began", &format!("{began:.3}"))
        .value("commitLogMinOffset", &i64::try_from(start)?)
        .value("commitLogMaxOffset", &i64::try_from(end)?);
    let json = [&description.clone().into_value().to_json()[..], b"\n"].concat();
    files.push(FileCopy::write(target, "backup.json", json.as_slice())?);
    // By these files a broker knows that running consumers may have read more than this store has.
    let marker = if source.node.is_some() { store_dir::mark::BACKUP } else { store_dir::mark::ORIGIN };
    files.push(FileCopy::write(target, marker, "restored\n".as_bytes())?);
    files.extend(log.checksums());
    FileCopy::write(target, "SHA256SUMS", files.concat().as_bytes())?;
    copy::sync_directories(target)?;
    Ok((end - start, description, damage))
}

/// Copies the small files of one moment, and then the log from that moment's start to a later end. Returns the checksum lines of the
/// small files.
async fn copy_consistently(
    source: &Source<'_>,
    target: &Path,
    log: &mut LogCopy,
) -> anyhow::Result<Vec<String>> {
    for _ in 0..ROUNDS_MAX {
        let term = source.catch_up().await?;
        let (files, start) = small_files::copy(&source.root, &source.log_directory, target)?;
        let Some(end) = source.final_end(term).await? else { continue };
        // The replica is complete now, but it may have fetched evicted segments back since that moment.
        if log_copy::segments(&source.log_directory)?.first().is_some_and(|first| *first < start) {
            continue;
        }
        // The log may have grown since the first check.
        room::check(source, target, end.saturating_sub(start.max(log.range().1)))?;
        let mut copied = start.max(log.range().1);
        while copied < end && source.reserve_bulk_read().await {
            log.extend(start, end.min(copied + BULK_READ_BYTES as u64))?;
            copied = log.range().1;
        }
        if log.extend(start, end)? {
            return Ok(files);
        }
    }
    bail!(
        "retention or leader changes interrupted the copy {ROUNDS_MAX} times: use a faster disk, or try again later"
    )
}

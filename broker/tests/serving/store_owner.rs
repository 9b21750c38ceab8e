//! A store has one owner. A refused command changes no byte, whatever the broker's mode and the store's state.

use std::assert_matches;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use broker::{Broker, Config, RecoveryOptions, StartParams, force_recovery, restore_store, run_command};
use broker_log::store_config::store_config;
use daemon::Properties;
use data_encoding::HEXLOWER;
use disk::{Disk, DiskError, RealDisk};
use doubles::MemDisk;
use doubles::MemoryBucket;
use ring::digest::{SHA256, digest};
use store::StoreConfig;
use store_dir::{LockedStoreDir, OpenPurpose, RestoreSource, ServeMode, StoreRefusal, decide};
use tempfile::TempDir;

use crate::migration::rocketmq_store;
use crate::mismatched_stores::disk_contents;
use crate::support::{properties, start_in, wait_until};
use crate::test_cluster::{TestCluster, free_port};

/// Left of `|`: a store and changes to it (`+` adds a file, `-` removes one, `!` overwrites one). Right: the expected
/// refusal (`.` for none) of a classic start, a replica's start, `--beginNewGroup`, `import`, and `restore` from a
/// bucket, from a backup, and with `--replace`.
const TABLE: &str = "
    nothing                             | .         .         NoGroup   .            .        .        .
    nothing +notes                      | .         .         NoGroup   NoImport     NotEmpty NoStore  NoStore
    nothing +lock locked                | Locked    Locked    Locked    Locked       Locked   Locked   Locked
    nothing +checkpoint +dledger-n0/0   | DLedger   DLedger   NoGroup   NoImport     NotEmpty HasStore .
    classic                             | .         .         NoGroup   NoImport     NotEmpty HasStore .
    classic locked                      | Locked    Locked    Locked    Locked       Locked   Locked   Locked
    classic -lock -commitlog            | Partial   Partial   Partial   NoImport     NotEmpty HasStore .
    classic -commitlog +accept-log      | .         .         NoGroup   NoImport     NotEmpty HasStore .
    classic +restoring                  | Restoring Restoring Restoring Restoring    .        .        .
    replica                             | RaftOwned .         .         NoImport     NotEmpty HasStore .
    replica locked                      | Locked    Locked    Locked    Locked       Locked   Locked   Locked
    replica -commitlog                  | Partial   Partial   Partial   NoImport     NotEmpty HasStore .
    replica -raft                       | RaftOwned FilesLost FilesLost NoImport     NotEmpty HasStore .
    replica -lock +raft/backup          | Backup    Backup    .         NoImport     NotEmpty HasStore .
    replica +restoring                  | Restoring Restoring Restoring Restoring    .        .        .
    replica !raft/manifest              | RaftOwned .         .         NoImport     NotEmpty HasStore .
    replica !raft/manifest -raft/manifest.bak | Label Label   Label     NoImport     NotEmpty HasStore .
    replica dLegerGroup=other           | RaftOwned OtherLog  OtherLog  NoImport     NotEmpty HasStore .
    replica mappedFileSizeCommitLog=33554432 | RaftOwned OtherLog OtherLog NoImport   NotEmpty HasStore .
    import                              | .         .         NoGroup   .            NotEmpty HasStore .
    import locked                       | Locked    Locked    Locked    Locked       Locked   Locked   Locked
    import +origin                      | .         .         NoGroup   ImportServed NotEmpty HasStore .";

/// With this setting a replica changes its manifest after writing it, so that the manifest has a `.bak` file.
const REWRITES_MANIFEST: (&str, &str) = ("flushDiskType", "ASYNC_FLUSH");

#[derive(Debug, Clone, Copy)]
enum Command {
    Serve,
    NewGroup,
    Import,
    FromBucket,
    FromBackup { replace: bool },
}

/// The stores under test, and the RocketMQ store that `import` reads.
struct Fixture {
    home: Arc<TempDir>,
    rocketmq: Arc<TempDir>,
    peers: String,
}

impl Fixture {
    async fn new() -> Self {
        let peers = format!("n0-127.0.0.1:{}", free_port());
        let fixture = Self { home: Arc::new(TempDir::new().unwrap()), rocketmq: rocketmq_store(), peers };
        let [master, _, replica] = fixture.modes();
        for (name, keys) in [("classic", master), ("replica", replica)] {
            let node = start_in(&fixture.home, &keys).await;
            wait_until("it leads", || node.broker.parts().has_lease()).await;
            node.client().send("TopicA", 0, "kept", "").await;
            node.stop().await;
            fs::rename(fixture.path("store"), fixture.path(name)).unwrap();
        }
        assert!(fixture.import(&fixture.path("import")).await);
        fixture
    }

    fn modes(&self) -> [Vec<(&str, &str)>; 3] {
        let group = [("dLegerGroup", "broker-a"), ("dLegerSelfId", "n0"), ("dLegerPeers", &*self.peers)];
        let replica = [&group[..], &[("enableDLegerCommitLog", "true"), REWRITES_MANIFEST]].concat();
        [vec![], vec![("brokerRole", "SLAVE"), ("brokerId", "1")], replica]
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    async fn mqbroker(&self, words: &str, path: &Path, file: &Properties) -> bool {
        fs::write(self.path("broker.conf"), file.to_text()).unwrap();
        let mut arguments: Vec<OsString> =
            format!("mqbroker {words}").split_whitespace().map(OsString::from).collect();
        arguments.extend([path.into(), "-c".into(), self.path("broker.conf").into()]);
        tokio::task::spawn_blocking(|| run_command(arguments)).await.unwrap() == ExitCode::SUCCESS
    }

    async fn import(&self, to: &Path) -> bool {
        self.mqbroker("import --to", to, &properties(&self.rocketmq, &[("brokerIP1", "127.0.0.1")])).await
    }

    /// Restores a backup without messages.
    async fn restore(&self, file: &Properties, options: &str) -> bool {
        let (backup, node) = (self.path("backup"), file.get("dLegerSelfId").unwrap_or_default());
        let text = format!(
            r#"{{"brokerName":"broker-a","dLegerSelfId":"{node}","began":"","commitLogMinOffset":0,"commitLogMaxOffset":0}}"#
        );
        let sum = HEXLOWER.encode(digest(&SHA256, text.as_bytes()).as_ref());
        fs::create_dir_all(&backup).unwrap();
        fs::write(backup.join("backup.json"), text).unwrap();
        fs::write(backup.join("SHA256SUMS"), format!("{sum}  backup.json\n")).unwrap();
        self.mqbroker(&format!("restore {options} --backup"), &backup, file).await
    }

    /// Compares the decision with the table, and runs the command unless it would write.
    async fn check(&self, file: &Properties, command: Command, row: &[&str], case: &str) {
        let start = StartParams::new(Config::parse(file).unwrap().0);
        let mode = broker_log::mode(&start.config, &start.config.identity()).unwrap();
        let (root, source) = (start.config.root_dir(), self.rocketmq.path().join("store"));
        let cell = match (command, &mode) {
            (Command::Serve, ServeMode::Master | ServeMode::Slave) => {
                Some((OpenPurpose::Serve(&mode), row[0]))
            }
            (Command::Serve, ServeMode::Replica(_)) => Some((OpenPurpose::Serve(&mode), row[1])),
            (Command::NewGroup, ServeMode::Replica(replica)) => {
                Some((OpenPurpose::NewGroup(replica), row[2]))
            }
            (Command::Import, _) => Some((OpenPurpose::Import(&source), row[3])),
            // These are refused on any store.
            (Command::NewGroup, _) | (_, ServeMode::Slave) => None,
            (Command::FromBucket, _) => Some((OpenPurpose::Restore(RestoreSource::Bucket), row[4])),
            (Command::FromBackup { replace }, _) => {
                Some((OpenPurpose::Restore(RestoreSource::Backup { replace }), row[5 + usize::from(replace)]))
            }
        };
        let refusal = cell.map_or(Some(String::new()), |(purpose, expected)| {
            let locked = LockedStoreDir::lock(&start.disk, store_config(&start.config));
            let refusal = locked.and_then(|store| decide(store.facts(), purpose)).err();
            let is_expected =
                if expected == "." { refusal.is_none() } else { format!("{refusal:?}").contains(expected) };
            assert!(is_expected, "{case}: {refusal:?}");
            refusal.as_ref().map(StoreRefusal::to_string)
        });
        let message = match command {
            Command::FromBackup { replace } => {
                let options =
                    [if replace { "--replace" } else { "" }, if refusal.is_none() { "--dryRun" } else { "" }];
                return assert_eq!(self.restore(file, &options.join(" ")).await, refusal.is_none(), "{case}");
            }
            _ if refusal.is_none() => return,
            Command::Import => return assert!(!self.import(&root).await, "{case}"),
            Command::Serve => Broker::start(start).await.expect_err(case).to_string(),
            Command::NewGroup => {
                force_recovery(&start, RecoveryOptions::default()).await.expect_err(case).to_string()
            }
            Command::FromBucket => restore_store(&start, &(Arc::new(MemoryBucket::default()) as _))
                .await
                .expect_err(case)
                .to_string(),
        };
        assert!(message.contains(&refusal.unwrap()), "{case}: {message}");
    }
}

/// Every path below `path` with its size, modification time and first 64 KiB. The rest of these files is zeros.
fn files(path: &Path) -> Vec<(PathBuf, u64, SystemTime, Vec<u8>)> {
    let Ok(metadata) = fs::metadata(path) else { return Vec::new() };
    let (mut found, mut bytes) = (Vec::new(), Vec::new());
    if metadata.is_dir() {
        found.extend(RealDisk.list(path).unwrap().iter().flat_map(|entry| files(&path.join(&entry.name))));
    } else {
        File::open(path).unwrap().take(1 << 16).read_to_end(&mut bytes).unwrap();
    }
    found.push((path.to_owned(), metadata.len(), metadata.modified().unwrap(), bytes));
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_changes_no_byte_in_any_mode_state_and_command() {
    use Command::{FromBackup, FromBucket, Import, NewGroup, Serve};
    let fixture = Fixture::new().await;
    for (state, row) in TABLE.trim().lines().map(|line| line.split_once('|').unwrap()) {
        let [state, row] = [state, row].map(|words| Vec::from_iter(words.split_whitespace()));
        let root = fixture.path(state[0]);
        let named = |signs: [char; 2]| state.iter().filter_map(move |word| word.strip_prefix(signs));
        let aside = |name: &str| fixture.path(&format!("aside-{}", name.replace('/', "-")));
        named(['-', '!']).for_each(|name| fs::rename(root.join(name), aside(name)).unwrap());
        for path in named(['+', '!']).map(|name| root.join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let text = if path.ends_with("restoring") { root.join("commitlog") } else { "bytes".into() };
            fs::write(path, text.to_str().unwrap()).unwrap();
        }
        let _lock = state.contains(&"locked").then(|| RealDisk.lock(&root.join("lock")).unwrap());
        let before = files(&root);
        for mut keys in fixture.modes() {
            keys.extend([("storePathRootDir", root.to_str().unwrap()), ("brokerIP1", "127.0.0.1")]);
            keys.extend(state.iter().filter_map(|word| word.split_once('=')));
            for command in [
                Serve,
                NewGroup,
                Import,
                FromBucket,
                FromBackup { replace: false },
                FromBackup { replace: true },
            ] {
                let case = format!("{state:?}, {command:?}, {keys:?}");
                fixture.check(&properties(&fixture.home, &keys), command, &row, &case).await;
                assert!(files(&root) == before, "{case}: the store has changed");
            }
        }
        named(['+', '!']).for_each(|name| fs::remove_file(root.join(name)).unwrap());
        named(['-', '!']).for_each(|name| fs::rename(aside(name), root.join(name)).unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_process_writes_nothing_to_the_store_of_a_running_replica() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    cluster.client(leader).send("TopicA", 0, "kept", "").await;
    tokio::time::sleep(Duration::from_millis(30_500)).await;
    let mut file = cluster.properties(leader);
    file.insert("listenPort", "21040");
    let start = cluster.start_params(leader, &file).await;
    let before = cluster.disk(leader).changes();
    let message = Broker::start(start).await.expect_err("refused").to_string();
    assert!(message.contains("is locked by another process"), "{message}");
    assert_eq!(cluster.disk(leader).changes(), before);
    assert_eq!(cluster.client(leader).pull_until_found("G", "TopicA", 0, 0).await.bodies(), ["kept"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_take_over_that_the_members_refuse_changes_no_byte() {
    let mut cluster = TestCluster::start(&[REWRITES_MANIFEST]).await;
    cluster.client(cluster.leader().await).send("TopicA", 0, "kept", "").await;
    cluster.stop_replica(2).await;
    // Opening the log would move the corrupt manifest aside and recreate the lock file.
    cluster.disk(2).corrupt(&cluster.root(2).join("raft/manifest"), 20);
    cluster.disk(2).remove(&cluster.root(2).join("lock")).unwrap();
    let start = cluster.start_params(2, &cluster.properties(2)).await;
    let before = disk_contents(cluster.disk(2), Path::new("/"));
    let message = force_recovery(&start, RecoveryOptions::default()).await.expect_err("refused").to_string();
    assert!(message.contains("live majority"), "{message}");
    assert!(disk_contents(cluster.disk(2), Path::new("/")) == before);
    cluster.stop().await;
}

#[test]
fn of_two_processes_that_find_no_lock_file_the_second_sees_what_the_first_has_done() {
    let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
    let lock = || LockedStoreDir::lock(&disk, StoreConfig::new("/store"));
    let [first, during, after] = [(); 3].map(|()| lock().unwrap());
    let owned = first.own(OpenPurpose::Restore(RestoreSource::Bucket)).unwrap();
    owned.start_restore().unwrap();
    let next_step = owned.reload();
    drop(owned);
    assert_matches!(during.own(OpenPurpose::Serve(&ServeMode::Master)), Err(StoreRefusal::Locked { .. }));
    drop(next_step);
    assert!(
        after
            .own(OpenPurpose::Serve(&ServeMode::Master))
            .unwrap_err()
            .to_string()
            .contains("has not finished")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_store_of_a_take_over_changes_if_a_later_one_is_refused() {
    let fixture = Fixture::new().await;
    let file = |store: &str| {
        let mut file = properties(&fixture.home, &fixture.modes()[2]);
        file.insert("storePathRootDir", fixture.path(store).to_str().unwrap());
        file
    };
    let first = fixture.path("first.conf");
    fs::write(&first, file("replica").to_text()).unwrap();
    let mut second = file("nothing");
    second.insert("brokerName", "broker-b");
    let before = files(&fixture.path("replica"));
    assert!(!fixture.mqbroker("--beginNewGroup -c", &first, &second).await);
    assert!(!fixture.mqbroker("--beginNewGroup flase --brokerName broker-a -c", &first, &second).await);
    assert!(files(&fixture.path("replica")) == before);
    assert!(fixture.mqbroker("--beginNewGroup --brokerName broker-a -c", &first, &second).await);
    assert!(files(&fixture.path("replica")) != before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_replaces_nothing_despite_a_member_that_no_name_server_lists() {
    let mut cluster =
        TestCluster::unstarted_local(&[("mappedFileSizeCommitLog", "5246976")]).start_all().await;
    cluster.transfer_leader_to(2).await;
    cluster.stop_replica(2).await;
    let (root, backup) = (cluster.root(2), TempDir::new().unwrap());
    let text = r#"{"brokerName":"broker-a","dLegerSelfId":"n2","began":"","commitLogMinOffset":0,"commitLogMaxOffset":0}"#;
    fs::write(backup.path().join("backup.json"), text).unwrap();
    let copy = r#"cp -a "$0"/raft* "$0"/commitlog . && touch raft/backup && sha256sum $(find * -type f) > SHA256SUMS"#;
    let copied = std::process::Command::new("sh").args(["-c", copy]).arg(&root).current_dir(&backup).status();
    assert!(copied.unwrap().success());
    let mut words = Vec::from(["mqbroker", "restore", "--replace", "--backup"].map(OsString::from));
    words.push(backup.path().into());
    words.extend(
        cluster.properties(2).iter().map(|(key, value)| OsString::from(format!("--set={key}={value}"))),
    );
    let restore = |words: Vec<OsString>| tokio::task::spawn_blocking(|| run_command(words));
    let before = (files(&root), files(backup.path()));
    assert_ne!(restore(words.clone()).await.unwrap(), ExitCode::SUCCESS);
    assert!((files(&root), files(backup.path())) == before);
    cluster.stop_replica(1).await;
    cluster.stop_replica(0).await;
    assert_eq!(restore(words).await.unwrap(), ExitCode::SUCCESS);
}

#[test]
fn only_an_unwritable_store_gets_advice_on_its_owner_and_mount() {
    let path = Path::new("/store/lock");
    let refusal_text =
        |kind: ErrorKind| StoreRefusal::from(DiskError::io("lock", path, kind.into())).to_string();
    for text in [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem].map(refusal_text) {
        assert!(text.starts_with("cannot lock /store/lock: ") && text.contains("chown -R"), "{text}");
    }
    assert!(!refusal_text(ErrorKind::StorageFull).contains("chown"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_ends_when_its_store_is_moved_and_the_store_opens_again() {
    let home = Arc::new(TempDir::new().unwrap());
    let [file, output, root, moved] =
        ["broker.conf", "output", "store", "moved"].map(|name| home.path().join(name));
    fs::write(&file, properties(&home, &[("brokerIP1", "127.0.0.1")]).to_text()).unwrap();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_mqbroker"));
    command.arg("-c").arg(file).env_clear().env("HOME", home.path());
    let mut broker = command.stdout(File::create(&output).unwrap()).spawn().unwrap();
    wait_until("it has started", || fs::read_to_string(&output).unwrap().contains("boot success")).await;
    fs::rename(&root, &moved).unwrap();
    wait_until("it ends", || broker.try_wait().unwrap().is_some()).await;
    assert_eq!(broker.wait().unwrap().code(), Some(70));
    start_in(&home, &[("storePathRootDir", moved.to_str().unwrap())]).await.stop().await;
}

/// A rename simulates a mount without needing privileges.
#[cfg(all(target_os = "linux", not(portable)))]
#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_appears_at_the_path_of_a_running_broker_is_not_changed() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let replica = crate::stores::single_replica_keys(&peers);
    for (keys, mount_point) in
        [(&replica[..], "store"), (&replica[..], "store/commitlog"), (&[][..], "store")]
    {
        let [volume, home] = [(); 2].map(|()| Arc::new(TempDir::new().unwrap()));
        let real = start_in(&volume, keys).await;
        wait_until("it serves", || real.broker.parts().has_lease()).await;
        real.client().send("TopicA", 0, "real", "").await;
        real.stop().await;
        let content =
            |path: &Path| Vec::from_iter(files(path).into_iter().map(|(_, len, _, head)| (len, head)));
        let before = content(&volume.path().join(mount_point));

        let empty = start_in(&home, keys).await;
        let path = home.path().join(mount_point);
        fs::rename(&path, home.path().join("hidden")).unwrap();
        fs::rename(volume.path().join(mount_point), &path).unwrap();
        wait_until("it serves", || empty.broker.parts().has_lease()).await;
        empty.client().send("TopicB", 0, "hidden", "").await;
        empty.stop().await;
        assert!(content(&path) == before, "{mount_point} has changed");
    }
}

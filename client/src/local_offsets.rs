//! Finds a broadcasting consumer's offsets, even in a new working directory. Without them it would start at the end of
//! each queue, and skip messages.
//!
//! A consumer's primary file has a path that depends on the working directory and the machine's address. The consumer
//! also writes a copy to a directory shared by its group. A consumer without a file could be a restart of any earlier
//! consumer, so it *inherits* the lowest offsets of their copies.
//!
//! Invariant: a consumer never writes another path's offsets, and reads them only while it has none of its own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use protocol::body::MessageQueue;
use protocol::message::body_crc;

use crate::client::DEFAULT_INSTANCE;
use crate::config::ConsumerConfig;
use crate::error::ClientError;
use crate::offset_file::OffsetFile;
use crate::offset_table::OffsetTable;
use crate::queue_offsets::Which;

/// The default of `offset_directory`. Source: RocketMQ 5.3.3 `LocalFileOffsetStore.LOCAL_OFFSET_STORE_DIR`.
pub(crate) const DIRECTORY: &str = ".rocketmq_offsets";
/// An empty file that marks a copy as one that may be inherited. The copy's consumer holds a lock on it while running.
const MARKER_FILE: &str = "current";

/// The offset files of one broadcasting consumer.
#[derive(Debug)]
pub(crate) struct LocalOffsets {
    primary: OffsetFile,
    copy: OffsetFile,
    _lock: Option<File>,
}

impl LocalOffsets {
    /// Finds the offsets of a consumer, and reads them into `table`.
    pub(crate) fn open(
        config: &ConsumerConfig,
        client: &str,
        table: &mut OffsetTable,
    ) -> Result<Self, ClientError> {
        let directory = &config.offset_directory;
        let absolute = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
        let home = std::env::home_dir().filter(|_| directory == Path::new(DIRECTORY));
        let shared = home.map_or_else(|| absolute.clone(), |home| home.join(DIRECTORY));
        let copies = copies_directory(&shared, client, &config.group);
        Self::open_files(
            OffsetFile::new(&absolute, client, &config.group),
            &copies,
            config.initial_offset(),
            table,
        )
    }

    fn open_files(
        primary: OffsetFile,
        copies: &Path,
        initial_offset: Which,
        table: &mut OffsetTable,
    ) -> Result<Self, ClientError> {
        // The copy's directory is named by a hash of the primary's path.
        let name = format!("{:08x}", body_crc(primary.folder().as_os_str().as_encoded_bytes()));
        let copy = OffsetFile::in_folder(&copies.join(name));
        // The marker is optional: many services run as a user without a home directory.
        let files = Self { _lock: create_and_lock_marker(&copy).ok(), primary, copy };
        let newer =
            if files.copy.saved_at() > files.primary.saved_at() { &files.copy } else { &files.primary };
        let offsets = newer.load()?;
        offsets.iter().for_each(|(queue, offset)| table.set_confirmed(queue, *offset));
        if offsets.is_empty() {
            files.inherit_from_copies(copies, initial_offset, table)?;
        } else if files.copy.saved_at() < files.primary.saved_at() {
            // Update the copy now: the consumer may restart elsewhere before its next message. Fails without a home directory.
            let _ = files.copy.save(table.all());
        }
        Ok(files)
    }

    /// Fills `table` with each queue's lowest offset among the other consumers' copies.
    fn inherit_from_copies(
        &self,
        copies: &Path,
        initial_offset: Which,
        table: &mut OffsetTable,
    ) -> Result<(), ClientError> {
        let folders = std::fs::read_dir(copies).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut stopped = Vec::new();
        for other in folders.map(|folder| OffsetFile::in_folder(&folder)) {
            let Ok(is_running) = File::open(marker_path(&other)).map(|marker| marker.try_lock().is_err())
            else {
                continue;
            };
            // The new consumer may be replacing one that still runs. But inheriting from a running consumer could skip
            // messages, unless the new one would otherwise start at the end of the queues.
            if is_running && initial_offset != Which::End {
                continue;
            }
            for (queue, offset) in other.load()? {
                table.set_confirmed(&queue, table.get(&queue).map_or(offset, |lowest| lowest.min(offset)));
            }
            if !is_running {
                stopped.push(other);
            }
        }
        let offsets = table.all();
        if !offsets.is_empty() {
            self.save(&offsets)?;
        }
        // Remove the marker of the latest stopped copy. Otherwise each restart in a new directory would replay everything since
        // the first. Older copies keep theirs, because they may belong to other processes that have yet to restart.
        if let Some(latest) = stopped.into_iter().max_by_key(OffsetFile::saved_at) {
            // A leftover marker only causes redelivery.
            let _ = std::fs::remove_file(marker_path(&latest));
        }
        Ok(())
    }

    /// Replaces both files. One success is enough, because the working or the home directory may be read-only.
    pub(crate) fn save(&self, offsets: &BTreeMap<MessageQueue, i64>) -> Result<(), ClientError> {
        let primary = self.primary.save(offsets.clone());
        self.copy.save(offsets.clone()).or(primary)
    }
}

/// The directory of a group's copies. Clients without a configured id share it, because a machine's address can change.
fn copies_directory(directory: &Path, client: &str, group: &str) -> PathBuf {
    let is_unnamed = client.split_once('@').is_some_and(|(_, instance)| instance == DEFAULT_INSTANCE);
    directory.join("copies").join(if is_unnamed { DEFAULT_INSTANCE } else { client }).join(group)
}

fn marker_path(copy: &OffsetFile) -> PathBuf {
    copy.folder().join(MARKER_FILE)
}

fn create_and_lock_marker(copy: &OffsetFile) -> io::Result<File> {
    std::fs::create_dir_all(copy.folder())?;
    let file = File::options().read(true).append(true).create(true).open(marker_path(copy))?;
    file.lock_shared()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> MessageQueue {
        MessageQueue::new("T", "broker-a", 0)
    }

    struct TestHost(tempfile::TempDir, Which);

    impl TestHost {
        fn new(initial_offset: Which) -> Self {
            Self(tempfile::tempdir().unwrap(), initial_offset)
        }

        fn file(&self, directory: &str) -> OffsetFile {
            OffsetFile::new(&self.0.path().join(directory), "10.0.0.1@DEFAULT", "G")
        }

        fn start(&self, directory: &str, expected_offset: Option<u64>) -> LocalOffsets {
            let (copies, mut table) = (self.0.path().join("home"), OffsetTable::default());
            let files = LocalOffsets::open_files(self.file(directory), &copies, self.1, &mut table).unwrap();
            assert_eq!(table.get(&queue()), expected_offset, "in {directory}");
            files
        }

        /// A process that runs until the result is dropped.
        fn consume(&self, directory: &str, expected_offset: Option<u64>, up_to: i64) -> LocalOffsets {
            let files = self.start(directory, expected_offset);
            files.save(&[(queue(), up_to)].into()).unwrap();
            files
        }
    }

    #[test]
    fn a_lone_consumer_continues_in_each_new_directory() {
        for host in [Which::End, Which::First].map(TestHost::new) {
            host.file("a").save([(queue(), 5)].into()).unwrap();
            host.start("a", Some(5));
            host.consume("b", Some(5), 6);
            host.start("c", Some(6));
            host.consume("d", Some(6), 7);
            host.start("e", Some(7));
        }
    }

    #[test]
    fn two_processes_skip_nothing_when_they_restart_or_move() {
        let host = TestHost::new(Which::End);
        drop((host.consume("a", None, 2), host.consume("b", Some(2), 8)));
        host.start("a", Some(2));
        host.consume("b", Some(8), 9);
        let _first = host.consume("c", Some(2), 12);
        host.start("d", Some(2));
    }

    #[test]
    fn a_second_process_that_starts_at_the_first_message_gets_it() {
        let host = TestHost::new(Which::First);
        let _first = host.consume("a", None, 5);
        host.start("b", None);
    }

    #[test]
    fn one_writable_directory_is_enough() {
        for unusable in ["home", "a"] {
            let host = TestHost::new(Which::End);
            let files = host.start("a", None);
            let path = host.0.path().join(unusable);
            let _ = std::fs::remove_dir_all(&path);
            std::fs::write(path, "").unwrap();
            files.save(&[(queue(), 4)].into()).unwrap();
            host.start("a", Some(4));
        }
    }

    #[test]
    fn only_clients_without_an_id_find_the_copies_of_another_address() {
        let copies = |client| copies_directory(Path::new("home"), client, "G");
        assert_eq!(copies("10.0.0.1@DEFAULT"), copies("10.0.0.2@DEFAULT"));
        assert_ne!(copies("billing-1"), copies("billing-2"));
    }
}

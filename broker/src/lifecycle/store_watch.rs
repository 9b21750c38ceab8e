//! Ends the process when a store is moved or deleted under its broker.
//!
//! The lock goes with the directory. The broker would acknowledge messages that no restart finds, and write its new files into the
//! store of the next broker at that path.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runtime::{Next, Wake, Work, Worker};

use crate::error::BrokerError;
use crate::parts::BrokerParts;

const PERIOD: Duration = Duration::from_secs(1);

/// The directories of a store. They stay open, so that no other directory gets their inodes.
pub(crate) struct StoreWatch(Vec<(File, PathBuf)>);

impl StoreWatch {
    /// Watches the store of a broker on the machine's own file system, until the result is dropped.
    pub(crate) fn start(parts: &BrokerParts) -> Result<Worker, BrokerError> {
        let config = parts.config.get();
        let paths = [config.root_dir(), config.commit_log_dir()];
        let watch =
            Self(paths.into_iter().filter_map(|path| Some((File::open(&path).ok()?, path))).collect());
        let worker = parts.runtime.spawn("store-watch", &Wake::default(), watch);
        worker.map_err(|source| BrokerError::Threads { what: "the store", source: Arc::new(source) })
    }
}

impl Work for StoreWatch {
    fn step(&mut self, now: Instant) -> Next {
        if let Some((_, path)) = self.0.iter().find(|(directory, path)| has_left(directory, path)) {
            daemon::fatal(format_args!(
                "{} was moved or deleted while its broker ran. To keep its messages, put it back before the next start",
                path.display()
            ));
        }
        Next::At(now + PERIOD)
    }
}

/// A file system that fails to answer proves nothing.
fn has_left(directory: &File, path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(found) => {
            directory.metadata().is_ok_and(|own| (own.dev(), own.ino()) != (found.dev(), found.ino()))
        }
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_has_left_when_its_path_no_longer_leads_to_it() {
        let home = tempfile::tempdir().unwrap();
        let [path, moved] = ["store", "moved"].map(|name| home.path().join(name));
        fs::create_dir(&path).unwrap();
        let directory = File::open(&path).unwrap();
        fs::write(path.join("checkpoint"), "").unwrap();
        assert!(!has_left(&directory, &path));
        fs::rename(&path, &moved).unwrap();
        assert!(has_left(&directory, &path));
        std::os::unix::fs::symlink(&moved, &path).unwrap();
        assert!(!has_left(&directory, &path));
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(has_left(&directory, &path));
    }
}

//! The directory `light`, which indexes the light queues (RocketMQ's LMQ): runs (index files), queue ends, and the
//! manifest that lists the live files.
//!
//! `N.ends` has either all queues or the changes since the previous file. These files and the manifest end with a
//! CRC-32. Invariant: the manifest lists only durable files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use disk::{Disk, DiskError, OpenMode, bak_path, read_file, replace_file};

use super::ends::LightEnds;
use super::memtable::Memtable;
use super::run::{LightRun, RunFile};
use crate::error::StoreError;

/// The format of all these files.
const MAGIC: &[u8; 8] = b"TRILIGH1";
const MANIFEST: &str = "manifest";

#[derive(Debug, Clone, Default)]
pub(super) struct LightManifest {
    /// The files cover exactly the messages before this log position.
    pub(super) position: u64,
    /// The highest number given to a run or an ends file.
    pub(super) number: u32,
    /// The numbers and sizes of the ends files. The first has all queues, the others are deltas.
    pub(super) ends: Vec<(u32, u64)>,
    pub(super) runs: Vec<LightRun>,
}

impl LightManifest {
    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u64(self.position);
        out.put_u32(self.number);
        out.put_u32(self.ends.len() as u32);
        for (number, bytes) in &self.ends {
            out.put_u32(*number);
            out.put_u64(*bytes);
        }
        for run in &self.runs {
            out.put_u32(run.number);
            out.put_u64(run.from);
            out.put_u64(run.to);
            out.put_u32(run.buckets);
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = bytes.strip_prefix(MAGIC)?;
        let (position, number) = (bytes.try_get_u64().ok()?, bytes.try_get_u32().ok()?);
        let mut manifest = Self { position, number, ..Self::default() };
        for _ in 0..bytes.try_get_u32().ok()? {
            manifest.ends.push((bytes.try_get_u32().ok()?, bytes.try_get_u64().ok()?));
        }
        while let Some(mut run) = bytes.split_off(..4 + 8 + 8 + 4) {
            let (number, from, to) = (run.get_u32(), run.get_u64(), run.get_u64());
            manifest.runs.push(LightRun { number, from, to, buckets: run.get_u32() });
        }
        Some(manifest)
    }
}

/// The directory. It does not exist before the first light queue.
#[derive(Debug)]
pub(super) struct LightFiles {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
}

impl LightFiles {
    pub(super) fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, directory: root.join("light") }
    }

    pub(super) fn exist(&self) -> bool {
        self.disk.exists(&self.directory)
    }

    /// Loads the manifest and the queues; `None` if a file is missing or corrupt.
    pub(super) fn load(&self) -> Option<(LightManifest, LightEnds)> {
        let manifest = LightManifest::decode(&self.read_checked(MANIFEST)?)?;
        let mut ends = LightEnds::default();
        for (number, _) in &manifest.ends {
            ends.merge_encoded(&self.read_checked(&ends_name(*number))?)?;
        }
        Some((manifest, ends))
    }

    pub(super) fn open_run(&self, run: LightRun) -> Option<RunFile> {
        let file = self.disk.open(&self.directory.join(run_name(run.number)), OpenMode::Read);
        Some(RunFile { run, file: file.ok()? })
    }

    pub(super) fn write_run(&self, run: &LightRun, table: &Memtable) -> Result<(), StoreError> {
        self.write(&run_name(run.number), &run.encode(table))
    }

    pub(super) fn write_ends(&self, number: u32, encoded: Vec<u8>) -> Result<(), StoreError> {
        self.write_checked(&ends_name(number), encoded)
    }

    pub(super) fn write_manifest(&self, manifest: &LightManifest) -> Result<(), StoreError> {
        self.write_checked(MANIFEST, manifest.encode())
    }

    /// Invalidates the files: startup treats them as corrupt until a new manifest is written.
    pub(super) fn remove_manifest(&self) -> Result<(), StoreError> {
        let path = self.directory.join(MANIFEST);
        if self.disk.exists(&path) {
            self.disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?;
            self.disk.sync_dir(&self.directory).map_err(|error| DiskError::io("sync", &path, error))?;
        }
        Ok(())
    }

    /// Removes all files except the manifest, its ends files and `runs`. Failures are retried by the next call.
    pub(super) fn remove_unreferenced(&self, manifest: &LightManifest, runs: impl Iterator<Item = u32>) {
        let ends = manifest.ends.iter().map(|(number, _)| ends_name(*number));
        let retained: BTreeSet<String> =
            ends.chain(runs.map(run_name)).chain([MANIFEST.to_owned()]).collect();
        let files = self.disk.list(&self.directory).unwrap_or_default();
        for file in files.iter().filter(|file| !retained.contains(&file.name)) {
            if let Err(error) = self.disk.remove(&self.directory.join(&file.name)) {
                tracing::warn!(file = file.name, %error, "failed to remove an old file of the light queues");
            }
        }
    }

    fn read_checked(&self, name: &str) -> Option<Vec<u8>> {
        let mut bytes = read_file(&*self.disk, &self.directory.join(name)).ok()??;
        let (content, crc) = bytes.split_last_chunk()?;
        let len = (crc32fast::hash(content) == u32::from_be_bytes(*crc)).then_some(content.len())?;
        bytes.truncate(len);
        Some(bytes)
    }

    fn write_checked(&self, name: &str, mut bytes: Vec<u8>) -> Result<(), StoreError> {
        bytes.put_u32(crc32fast::hash(&bytes));
        self.write(name, &bytes)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let (directory, path) = (&self.directory, self.directory.join(name));
        self.disk.create_dir_all(directory).map_err(|error| DiskError::io("create", directory, error))?;
        replace_file(&*self.disk, &path, bytes)?;
        // The backup is never read.
        let _ = self.disk.remove(&bak_path(&path));
        Ok(())
    }
}

fn run_name(number: u32) -> String {
    format!("{number:010}.run")
}

fn ends_name(number: u32) -> String {
    format!("{number:010}.ends")
}

//! A copy-on-write view of a disk that keeps all changes in memory. It lets recovery code inspect a store, and an
//! import's dry run start a broker, without modifying the store.
//!
//! Invariant: the lower disk is only read.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use disk::{DirectoryEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode};

const PAGE_BYTES: u64 = 4096;

/// A view of a disk whose changes stay in memory.
#[derive(Debug)]
pub struct OverlayDisk {
    lower: Arc<dyn Disk>,
    /// The paths that were opened, created or removed.
    nodes: Mutex<BTreeMap<PathBuf, OverlayNode>>,
    /// The modification time reported for every change.
    modified: SystemTime,
}

#[derive(Debug, Clone)]
enum OverlayNode {
    File(Arc<OverlayFile>),
    /// Hides whatever the lower disk has under this path.
    Directory,
    Removed,
}

/// The content is the written pages, over the first `lower_len` bytes of the lower file, over zeros.
#[derive(Debug)]
struct OverlayFile {
    /// The lower file is opened for each read: a store has more files than a process may hold open.
    lower: (Arc<dyn Disk>, PathBuf),
    /// The lower file, kept open once it is memory-mapped, as log segments are.
    mapped: OnceLock<Arc<dyn DiskFile>>,
    modified: SystemTime,
    content: Mutex<FileContent>,
}

#[derive(Debug, Default)]
struct FileContent {
    len: u64,
    lower_len: u64,
    pages: BTreeMap<u64, Vec<u8>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OverlayDisk {
    /// Creates an overlay whose changes all have the modification time `modified`.
    pub fn new(lower: &Arc<dyn Disk>, modified: SystemTime) -> Self {
        Self { lower: Arc::clone(lower), nodes: Mutex::default(), modified }
    }

    /// The overlay's node at `path`; `None` if the lower disk applies.
    fn node(&self, path: &Path) -> Option<OverlayNode> {
        let nodes = locked(&self.nodes);
        let is_hidden = || path.ancestors().any(|ancestor| nodes.contains_key(ancestor));
        nodes.get(path).cloned().or_else(|| is_hidden().then_some(OverlayNode::Removed))
    }

    fn set(&self, path: &Path, node: OverlayNode) {
        locked(&self.nodes).insert(path.to_owned(), node);
    }

    fn file(&self, path: &Path, how: OpenMode) -> io::Result<Arc<OverlayFile>> {
        let (len, modified) = match (self.metadata(path), how) {
            (Ok(_), OpenMode::CreateNew | OpenMode::CreatePrivate) => {
                return Err(ErrorKind::AlreadyExists.into());
            }
            (Ok(found), _) => (found.bytes, found.modified),
            (Err(error), OpenMode::Read | OpenMode::Write) => return Err(error),
            (Err(_), _) => (0, self.modified),
        };
        let mut nodes = locked(&self.nodes);
        if let Some(OverlayNode::File(file)) = nodes.get(path) {
            return Ok(Arc::clone(file));
        }
        let content = Mutex::new(FileContent { len, lower_len: len, ..FileContent::default() });
        let file = Arc::new(OverlayFile {
            lower: (Arc::clone(&self.lower), path.to_owned()),
            mapped: OnceLock::new(),
            modified,
            content,
        });
        nodes.insert(path.to_owned(), OverlayNode::File(Arc::clone(&file)));
        Ok(file)
    }
}

impl Disk for OverlayDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = path.ancestors().take_while(|ancestor| !self.exists(ancestor)).collect();
        missing.into_iter().for_each(|directory| self.set(directory, OverlayNode::Directory));
        Ok(())
    }

    fn create_dir_all_unsynced(&self, path: &Path) -> io::Result<()> {
        self.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirectoryEntry>> {
        let lower = if self.node(path).is_none() {
            self.lower.list(path)
        } else {
            self.metadata(path).map(|_| Vec::new())
        };
        let mut entries: BTreeMap<String, _> =
            lower?.into_iter().map(|entry| (entry.name.clone(), entry)).collect();
        let own: Vec<PathBuf> = {
            let nodes = locked(&self.nodes);
            let inside = nodes
                .range(path.to_owned()..)
                .map(|(name, _)| name)
                .take_while(|name| name.starts_with(path));
            inside.filter(|name| name.parent() == Some(path)).cloned().collect()
        };
        for name in own {
            entries.remove(&name_of(&name));
            entries.extend(self.metadata(&name).ok().map(|entry| (entry.name.clone(), entry)));
        }
        Ok(entries.into_values().collect())
    }

    fn metadata(&self, path: &Path) -> io::Result<DirectoryEntry> {
        let (is_directory, bytes, modified) = match self.node(path) {
            None => return self.lower.metadata(path),
            Some(OverlayNode::Removed) => return Err(ErrorKind::NotFound.into()),
            Some(OverlayNode::Directory) => (true, 0, self.modified),
            Some(OverlayNode::File(file)) => (false, file.len()?, file.modified),
        };
        Ok(DirectoryEntry { name: name_of(path), is_directory, bytes, modified })
    }

    fn open(&self, path: &Path, how: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        // A file of /proc, such as the boot id, has content and no size.
        let is_unsized = || self.lower.metadata(path).is_ok_and(|file| file.bytes == 0);
        if matches!(how, OpenMode::Read) && self.node(path).is_none() && is_unsized() {
            return self.lower.open(path, how);
        }
        Ok(self.file(path, how)?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.metadata(path).map(|_| self.set(path, OverlayNode::Removed))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.remove(path)?;
        let mut nodes = locked(&self.nodes);
        let inside = nodes.range(path.to_owned()..).skip(1).map(|(name, _)| name);
        let inside: Vec<PathBuf> = inside.take_while(|name| name.starts_with(path)).cloned().collect();
        inside.iter().for_each(|name| drop(nodes.remove(name)));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.file(from, OpenMode::Read)?;
        self.set(from, OverlayNode::Removed);
        self.set(to, OverlayNode::File(file));
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn exists(&self, path: &Path) -> bool {
        self.node(path).map_or_else(|| self.lower.exists(path), |node| !matches!(node, OverlayNode::Removed))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.lower.space(path.ancestors().find(|ancestor| self.lower.exists(ancestor)).unwrap_or(path))
    }

    fn boot_and_mount_id(&self, path: &Path) -> Option<u128> {
        self.lower.boot_and_mount_id(path)
    }

    /// A no-op: the caller holds the lock on the lower disk.
    fn lock(&self, _: &Path) -> io::Result<DiskLock> {
        Ok(DiskLock::from_guard(()))
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl OverlayFile {
    /// Fills the buffer, whatever the file's length.
    fn fill(&self, content: &FileContent, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.fill(0);
        let end = position + buffer.len() as u64;
        if position < content.lower_len {
            let from_lower = &mut buffer[..(end.min(content.lower_len) - position) as usize];
            self.lower.0.open(&self.lower.1, OpenMode::Read)?.read_at(position, from_lower)?;
        }
        for (start, page) in content.pages.range(position - position % PAGE_BYTES..end) {
            let (from, to) = (position.max(*start), end.min(start + PAGE_BYTES));
            buffer[(from - position) as usize..(to - position) as usize]
                .copy_from_slice(&page[(from - start) as usize..(to - start) as usize]);
        }
        Ok(())
    }

    fn clear_from(&self, position: u64) {
        let mut content = locked(&self.content);
        content.lower_len = content.lower_len.min(position);
        content.pages.retain(|start, _| *start < position);
        if let Some(page) = content.pages.get_mut(&(position - position % PAGE_BYTES)) {
            page[(position % PAGE_BYTES) as usize..].fill(0);
        }
    }
}

impl DiskFile for OverlayFile {
    fn write_at(&self, mut position: u64, mut bytes: &[u8]) -> io::Result<()> {
        let mut content = locked(&self.content);
        while !bytes.is_empty() {
            let (start, at) = (position - position % PAGE_BYTES, (position % PAGE_BYTES) as usize);
            let mut page = vec![0; PAGE_BYTES as usize];
            self.fill(&content, start, &mut page)?;
            let (part, rest) = bytes.split_at(bytes.len().min(page.len() - at));
            page[at..at + part.len()].copy_from_slice(part);
            content.pages.insert(start, page);
            (position, bytes) = (position + part.len() as u64, rest);
            content.len = content.len.max(position);
        }
        Ok(())
    }

    fn write_vectored_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.write_at(position, &slices.iter().flat_map(|slice| slice.iter().copied()).collect::<Vec<u8>>())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let content = locked(&self.content);
        let len = content.len.saturating_sub(position).min(buffer.len() as u64) as usize;
        self.fill(&content, position, &mut buffer[..len]).map(|()| len)
    }

    fn read_bytes(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let is_unchanged = {
            let (content, end) = (locked(&self.content), position + len as u64);
            end <= content.lower_len
                && content.pages.range(position - position % PAGE_BYTES..end).next().is_none()
        };
        if is_unchanged {
            let mapped = self
                .mapped
                .get()
                .cloned()
                .map_or_else(|| self.lower.0.open(&self.lower.1, OpenMode::Read), Ok)?;
            return self.mapped.get_or_init(|| mapped).read_bytes(position, len);
        }
        let mut bytes = vec![0; len];
        if self.read_at(position, &mut bytes)? < len {
            Err(ErrorKind::UnexpectedEof.into())
        } else {
            Ok(bytes.into())
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.set_len(self.len()?.max(len))
    }

    fn zero(&self, position: u64, len: u64) -> io::Result<()> {
        if position + len < self.len()? {
            return self.write_at(position, &vec![0; len as usize]);
        }
        self.clear_from(position);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(locked(&self.content).len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.clear_from(len);
        locked(&self.content).len = len;
        Ok(())
    }
}

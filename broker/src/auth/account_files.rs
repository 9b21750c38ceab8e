//! Loads and edits RocketMQ 4's account files: `plain_acl.yml`, and those in the directory `acl` beside it.
//!
//! Invariant: an unreadable file fails startup with one line that locates the error. On a reload it changes nothing and
//! is logged once. A partially written file is read again when it changes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use auth::PlainAcl;
use daemon::Tasks;
use disk::{Disk, read_file, replace_file, revoke_world_access};
use parking_lot::{Mutex, RwLock};
use runtime::Runtime;

use crate::error::BrokerError;

/// Source: RocketMQ 4.9.7 `AclFileWatchService.WATCH_INTERVAL`, 5 s.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The tools' own credentials, in the same directory. Source: RocketMQ `MixAll.ACL_CONF_TOOLS_FILE`.
const TOOLS_FILE: &str = "tools.yml";

type FileContents = Vec<(PathBuf, Vec<u8>)>;

#[derive(Debug)]
pub(crate) struct AccountFiles {
    disk: Arc<dyn Disk>,
    main: PathBuf,
    current: RwLock<Arc<PlainAcl>>,
    /// The texts that were read last, valid or not. Locked while the files are read or written.
    texts: Mutex<FileContents>,
    /// The last reload's error; empty on success.
    last_error: Mutex<String>,
    runtime: Runtime,
}

impl AccountFiles {
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        main: PathBuf,
        runtime: Runtime,
    ) -> Result<Arc<Self>, BrokerError> {
        let texts = read(&*disk, &main)?;
        let current = RwLock::new(Arc::new(parse(&texts)?));
        let (texts, last_error) = (Mutex::new(texts), Mutex::default());
        Ok(Arc::new(Self { disk, main, current, texts, last_error, runtime }))
    }

    pub(crate) fn current(&self) -> Arc<PlainAcl> {
        Arc::clone(&self.current.read())
    }

    pub(crate) fn error(&self) -> Option<String> {
        Some(self.last_error.lock().clone()).filter(|reason| !reason.is_empty())
    }

    /// The path and parsed content of each valid file, the main one first.
    pub(super) fn files(&self) -> Vec<(PathBuf, PlainAcl)> {
        let texts = self.texts.lock().clone();
        texts.into_iter().filter_map(|(path, text)| Some((path, PlainAcl::parse(&text).ok()?))).collect()
    }

    pub(crate) fn watch(self: &Arc<Self>, tasks: &Tasks) {
        let this = Arc::clone(self);
        tasks.spawn("account files", |shutdown| async move {
            loop {
                tokio::select! {
                    biased;
                    () = shutdown.requested() => return,
                    () = this.runtime.aligned_timer().sleep(RELOAD_INTERVAL) => {}
                }
                let files = Arc::clone(&this);
                this.runtime.run_blocking(move || files.reload()).await;
            }
        });
    }

    pub(super) fn reload(&self) {
        if let Err(error) = self.try_reload() {
            tracing::error!(target: "audit", %error, "failed to reload the accounts; keeping the previous ones");
        }
    }

    /// Rereads the files if they changed. A persistent error, such as a missing file, is returned only once.
    fn try_reload(&self) -> Result<(), BrokerError> {
        let mut texts = self.texts.lock();
        let result = read(&*self.disk, &self.main).and_then(|current_texts| {
            if *texts == current_texts && self.error().is_none() {
                return Ok(());
            }
            texts.clone_from(&current_texts);
            *self.current.write() = Arc::new(parse(&current_texts)?);
            tracing::info!(target: "audit", "accounts reloaded");
            Ok(())
        });
        let reason = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let is_repeated = std::mem::replace(&mut *self.last_error.lock(), reason.clone()) == reason;
        if is_repeated { Ok(()) } else { result }
    }

    /// Changes one file: the one that contains this account, otherwise the main one.
    pub(super) fn change<T>(
        &self,
        account: Option<&str>,
        change: impl FnOnce(&mut PlainAcl) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let mut texts = self.texts.lock();
        let mut files = Vec::new();
        for (path, text) in texts.iter() {
            files.push(parse_one(path, text)?);
        }
        let has_account = |file: &PlainAcl| account.is_some_and(|account| file.has_account(account));
        let at = files.iter().position(has_account).unwrap_or(0);
        let file = &mut files[at];
        let changed = change(file)?;
        file.version.counter += 1;
        file.version.timestamp = self.runtime.unix_ms();
        let text = file.to_text().into_bytes();
        let path = &texts[at].0;
        // Do this first: the new file and the `.bak` inherit the old file's mode.
        let is_private = revoke_world_access(&*self.disk, path);
        replace_file(&*self.disk, path, &text).map_err(|error| BrokerError::Disk(Arc::new(error)))?;
        if !is_private {
            // The old file belonged to another OS user; this process owns the new one and can change its mode.
            revoke_world_access(&*self.disk, path);
        }
        texts[at].1 = text;
        *self.current.write() = Arc::new(parse(&texts)?);
        Ok(changed)
    }
}

fn file_error(path: &Path, reason: impl ToString) -> BrokerError {
    BrokerError::AccountFile { path: path.to_owned(), reason: reason.to_string() }
}

/// Reads all files. The main file must exist if accounts are enabled.
fn read(disk: &dyn Disk, main: &Path) -> Result<FileContents, BrokerError> {
    let mut paths = vec![main.to_owned()];
    let others =
        main.parent().map(|directory| directory.join("acl")).filter(|directory| disk.exists(directory));
    if let Some(directory) = others {
        let entries = disk.list(&directory).map_err(|error| file_error(&directory, error))?;
        let mut more: Vec<PathBuf> = entries.into_iter().map(|entry| directory.join(entry.name)).collect();
        more.retain(|path| {
            let is_yaml = path.extension().is_some_and(|extension| extension == "yml" || extension == "yaml");
            is_yaml && path.file_name().is_some_and(|name| name != TOOLS_FILE)
        });
        more.sort();
        paths.extend(more);
    }
    let text = |path: PathBuf| {
        let bytes = read_file(disk, &path).map_err(|error| file_error(&path, error))?;
        let bytes = bytes.ok_or_else(|| file_error(&path, "there is no such file"))?;
        Ok((path, bytes))
    };
    paths.into_iter().map(text).collect()
}

fn parse(texts: &FileContents) -> Result<PlainAcl, BrokerError> {
    let mut all = PlainAcl::default();
    for (path, text) in texts {
        all.merge(parse_one(path, text)?);
    }
    Ok(all)
}

fn parse_one(path: &Path, text: &[u8]) -> Result<PlainAcl, BrokerError> {
    PlainAcl::parse(text).map_err(|error| file_error(path, error))
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    const ACCOUNT: &str = "accounts:\n- accessKey: RocketMQ\n  secretKey: 12345678\n";

    #[test]
    fn a_broken_file_ends_the_start_and_changes_nothing_later() {
        let disk = Arc::new(MemDisk::new());
        let main = Path::new("/conf/plain_acl.yml");
        let open = || AccountFiles::open(Arc::clone(&disk) as _, main.to_owned(), Runtime::simulated(1, 5));
        let write = |path: &str, text: &str| replace_file(&*disk, Path::new(path), text.as_bytes()).unwrap();
        disk.create_dir_all(Path::new("/conf/acl")).unwrap();
        assert!(open().unwrap_err().to_string().ends_with("/conf/plain_acl.yml: there is no such file"));
        write("/conf/plain_acl.yml", &ACCOUNT[..ACCOUNT.len() - 5]);
        assert!(open().unwrap_err().to_string().contains("plain_acl.yml: line 2: "));
        write("/conf/plain_acl.yml", ACCOUNT);
        write("/conf/acl/more.yml", &ACCOUNT.replace("RocketMQ", "second-one"));
        write("/conf/acl/tools.yml", "accessKey: RocketMQ");
        let files = open().unwrap();
        assert_eq!(files.current().accounts().count(), 2);
        write("/conf/plain_acl.yml", "accounts: [");
        files.try_reload().unwrap_err();
        assert_eq!(files.current().accounts().count(), 2);
        write("/conf/plain_acl.yml", "accounts: []");
        files.try_reload().unwrap();
        assert_eq!(files.current().accounts().count(), 1);
        for _ in 0..2 {
            disk.remove(main).unwrap();
            files.try_reload().unwrap_err();
            files.try_reload().expect("an error that lasts is logged once");
            write("/conf/plain_acl.yml", "accounts: []");
            files.try_reload().unwrap();
        }
    }

    #[test]
    fn accounts_are_read_as_any_editor_saves_them() {
        let main = Path::new("/conf/plain_acl.yml");
        let utf16 = format!("\u{feff}{ACCOUNT}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        // The comment is in GBK.
        let commented = [b"# \xb9\xdc\xc0\xed\xd4\xb1\n", ACCOUNT.as_bytes()].concat();
        for file in [format!("\u{feff}{ACCOUNT}").into_bytes(), utf16, commented] {
            let disk = Arc::new(MemDisk::new());
            disk.create_dir_all(Path::new("/conf")).unwrap();
            replace_file(&*disk, main, &file).unwrap();
            let files = AccountFiles::open(disk, main.to_owned(), Runtime::simulated(1, 5)).unwrap();
            assert!(files.current().has_account("RocketMQ"), "{:?}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn a_change_goes_to_the_file_that_has_the_account() {
        let disk = Arc::new(MemDisk::new());
        disk.create_dir_all(Path::new("/conf/acl")).unwrap();
        replace_file(&*disk, Path::new("/conf/plain_acl.yml"), b"").unwrap();
        replace_file(&*disk, Path::new("/conf/acl/more.yml"), ACCOUNT.as_bytes()).unwrap();
        let main = PathBuf::from("/conf/plain_acl.yml");
        let files = AccountFiles::open(Arc::clone(&disk) as _, main, Runtime::simulated(1, 5)).unwrap();
        assert!(files.change(Some("RocketMQ"), |file| Ok(file.remove("RocketMQ"))).unwrap());
        assert_eq!(files.current().accounts().count(), 0);
        let text = read_file(&*disk, Path::new("/conf/acl/more.yml")).unwrap().unwrap();
        assert!(String::from_utf8(text).unwrap().contains("counter: 1"));
        files.try_reload().unwrap();
        assert_eq!(files.current().accounts().count(), 0);
    }
}

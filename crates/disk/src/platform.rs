//! Linux-only file system calls, and their portable fallbacks.
//!
//! `--cfg portable` selects the fallbacks on Linux too. Linux always compiles both, so that both are linted.

#[cfg(all(target_os = "linux", not(portable)))]
pub(crate) use linux::*;
#[cfg(any(not(target_os = "linux"), portable))]
pub(crate) use portable::*;

#[cfg(target_os = "linux")]
#[cfg_attr(portable, allow(dead_code))]
mod linux {
    use std::fs::File;
    use std::io;
    use std::num::NonZeroU64;
    use std::ops::Range;
    use std::os::fd::AsRawFd;
    use std::path::{Path, PathBuf};

    use rustix::fs::{Advice, AtFlags, FallocateFlags, StatxFlags};
    use rustix::io::Errno;
    use rustix::mm;
    use rustix::time::ClockId;

    /// Reading this clock costs no more than a read of memory.
    pub(crate) const COARSE_CLOCK: ClockId = ClockId::MonotonicCoarse;
    /// The `madvise` flag that faults pages in, and reports read errors (since Linux 5.14).
    pub(crate) const POPULATE: Option<mm::Advice> = Some(mm::Advice::LinuxPopulateRead);
    /// The errors with which devices and file systems report bytes that they have lost.
    pub(crate) const DATA_LOSS_ERRNOS: [Errno; 6] =
        [Errno::IO, Errno::NODATA, Errno::BADMSG, Errno::UCLEAN, Errno::REMOTEIO, Errno::ILSEQ];

    /// Linux caps `WILLNEED` at the device's read-ahead size or its largest request. This is the default read-ahead
    /// size.
    const ADVICE_CHUNK_BYTES: u64 = 128 << 10;
    /// `STATX_MNT_ID_UNIQUE`, since Linux 6.8.
    const MOUNT_ID_UNIQUE: StatxFlags = StatxFlags::from_bits_retain(0x4000);

    /// Linux has its boot id only in `/proc`.
    pub(crate) fn boot_id_without_proc() -> String {
        String::new()
    }

    /// A path that leads to an open directory wherever that is, provided that `/proc` is mounted.
    pub(crate) fn directory_alias(directory: &File) -> Option<PathBuf> {
        let descriptors = Path::new("/proc/self/fd");
        descriptors.exists().then(|| descriptors.join(directory.as_raw_fd().to_string()))
    }

    /// An id that no other mount has had since the boot; 0 if the kernel has no such ids.
    pub(crate) fn mount_id(path: &Path) -> Option<u64> {
        let mounted = rustix::fs::statx(rustix::fs::CWD, path, AtFlags::empty(), MOUNT_ID_UNIQUE).ok()?;
        let is_unique = mounted.stx_mask & MOUNT_ID_UNIQUE.bits() != 0;
        Some(if is_unique { mounted.stx_mnt_id } else { 0 })
    }

    pub(crate) fn sync_all(path: &Path) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(path)?)?)
    }

    pub(crate) fn advise_will_need(file: &File, Range { start, end }: Range<u64>) {
        for from in
            (start / ADVICE_CHUNK_BYTES..end.div_ceil(ADVICE_CHUNK_BYTES)).map(|nth| nth * ADVICE_CHUNK_BYTES)
        {
            advise(file, from.max(start)..end.min(from + ADVICE_CHUNK_BYTES), Advice::WillNeed);
        }
    }

    pub(crate) fn evict(file: &File, range: Range<u64>) {
        advise(file, range, Advice::DontNeed);
    }

    pub(crate) fn reserve(file: &File, len: u64) -> Result<(), Errno> {
        fallocate(file, FallocateFlags::empty(), 0, len)
    }

    pub(crate) fn zero(file: &File, position: u64, len: u64) -> Result<(), Errno> {
        fallocate(file, FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE, position, len)
    }

    /// Advice that fails costs only speed.
    fn advise(file: &File, range: Range<u64>, advice: Advice) {
        if let Some(len) = NonZeroU64::new(range.end - range.start) {
            let _ = rustix::fs::fadvise(file, range.start, Some(len), advice);
        }
    }

    /// `fallocate`, retried if a signal interrupts it.
    fn fallocate(file: &File, flags: FallocateFlags, position: u64, len: u64) -> Result<(), Errno> {
        loop {
            match rustix::fs::fallocate(file, flags, position, len) {
                Err(Errno::INTR) => {}
                done => return done,
            }
        }
    }
}

#[cfg_attr(all(target_os = "linux", not(portable)), allow(dead_code))]
mod portable {
    use std::fs::{self, File};
    use std::io;
    use std::ops::Range;
    use std::path::{Path, PathBuf};
    use std::process::Command;
    use std::sync::LazyLock;

    use rustix::io::{Errno, pread, pwrite, retry_on_intr};
    use rustix::mm;
    use rustix::time::ClockId;

    pub(crate) const COARSE_CLOCK: ClockId = ClockId::Monotonic;
    /// Unsupported, so readers get copies.
    pub(crate) const POPULATE: Option<mm::Advice> = None;
    pub(crate) const DATA_LOSS_ERRNOS: [Errno; 4] = [Errno::IO, Errno::NODATA, Errno::BADMSG, Errno::ILSEQ];

    pub(crate) fn boot_id_without_proc() -> String {
        static ID: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let output = Command::new("/usr/sbin/sysctl").args(["-n", "kern.bootsessionuuid"]).output();
            output.map(|output| output.stdout).unwrap_or_default()
        });
        String::from_utf8_lossy(&ID).trim().to_owned()
    }

    pub(crate) fn directory_alias(_: &File) -> Option<PathBuf> {
        None
    }

    pub(crate) fn mount_id(path: &Path) -> Option<u64> {
        path.exists().then_some(0)
    }

    /// Syncs file by file, because `sync` may return early. On macOS only the final call flushes the drive's cache.
    pub(crate) fn sync_all(path: &Path) -> io::Result<()> {
        sync_tree(path)?;
        File::open(path)?.sync_all()
    }

    pub(crate) fn advise_will_need(_: &File, _: Range<u64>) {}

    pub(crate) fn evict(_: &File, _: Range<u64>) {}

    /// Unsupported, so files stay sparse.
    pub(crate) fn reserve(_: &File, _: u64) -> Result<(), Errno> {
        Err(Errno::OPNOTSUPP)
    }

    /// Skips chunks that are already zero: the range is often the empty rest of a segment.
    pub(crate) fn zero(file: &File, mut position: u64, len: u64) -> Result<(), Errno> {
        const STEP_BYTES: usize = 64 << 10;
        let (zeros, mut buffer, end) = (vec![0; STEP_BYTES], vec![0; STEP_BYTES], position + len);
        while position < end {
            let chunk_len = (end - position).min(STEP_BYTES as u64) as usize;
            let done = match retry_on_intr(|| pread(file, &mut buffer[..chunk_len], position))? {
                0 => break,
                read if buffer[..read] == zeros[..read] => read,
                read => retry_on_intr(|| pwrite(file, &zeros[..read], position))?,
            };
            position += done as u64;
        }
        Ok(())
    }

    fn sync_tree(path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        if file.metadata()?.is_dir() {
            for entry in fs::read_dir(path)? {
                match sync_tree(&entry?.path()) {
                    // Removed since it was listed.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    synced => synced?,
                }
            }
        }
        Ok(retry_on_intr(|| rustix::fs::fsync(&file))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_portable_zero_clears_only_its_range_and_keeps_the_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut content = [vec![7; 100_000], vec![0; 200_000], vec![7; 100_000]].concat();
        std::fs::write(&file, &content).unwrap();
        portable::zero(file.as_file(), 10, 350_000).unwrap();
        portable::zero(file.as_file(), 399_000, 5_000).unwrap();
        content[10..350_010].fill(0);
        content[399_000..].fill(0);
        assert!(std::fs::read(&file).unwrap() == content);
    }
}

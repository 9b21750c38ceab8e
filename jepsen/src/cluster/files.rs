//! Reads a replica's commit log from disk.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use workloads::stored::{LogContents, LogScanner};

use crate::error::{Error, Result};

/// Reads a commit log directory.
pub fn read_log(name: &str, directory: &Path) -> Result<LogContents> {
    let files = segments(directory)?;
    let mut scanner = LogScanner::new(name, files.first().map_or(0, |(start, _)| *start));
    for (start, path) in files {
        if !scanner.scan_file(start, &read(path)?) {
            break;
        }
    }
    Ok(scanner.finish())
}

/// The end position of a log. Scans only the newest segment that has data.
pub fn log_end(directory: &Path) -> Result<u64> {
    for (start, path) in segments(directory)?.into_iter().rev() {
        let bytes = read(path)?;
        // Skip a preallocated segment that has no record yet.
        if bytes.iter().take(4).all(|byte| *byte == 0) {
            continue;
        }
        let mut scanner = LogScanner::new("", start);
        scanner.scan_file(start, &bytes);
        return Ok(scanner.end());
    }
    Ok(0)
}

fn read(path: PathBuf) -> Result<Vec<u8>> {
    std::fs::read(&path).map_err(|source| Error::File { action: "reading", path, source })
}

/// The segment files of a directory, in order.
pub fn segments(directory: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let to_error = |source| Error::File { action: "listing", path: directory.to_owned(), source };
    let mut files = Vec::new();
    let entries = match std::fs::read_dir(directory) {
        // A broker creates the directory for its first message.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
        entries => entries.map_err(to_error)?,
    };
    for entry in entries {
        let path = entry.map_err(to_error)?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if name.len() == 20
            && let Ok(start) = name.parse()
        {
            files.push((start, path));
        }
    }
    files.sort_unstable();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_listed_in_order_and_other_files_are_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let name = |start: u64| directory.path().join(format!("{start:020}"));
        for path in [name(2_000), name(0), name(1_000), directory.path().join("lock")] {
            std::fs::write(path, [0; 8]).unwrap();
        }
        let starts = segments(directory.path()).unwrap().into_iter().map(|(start, _)| start);
        assert_eq!(starts.collect::<Vec<_>>(), [0, 1_000, 2_000]);
        assert_eq!(log_end(directory.path()).unwrap(), 0);
        assert!(segments(&name(9)).unwrap().is_empty(), "a broker makes the directory for its first message");
    }
}

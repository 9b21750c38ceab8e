//! Reads the users file, and detects changes to it.
//!
//! Invariant: a file with an error is rejected as a whole.

use std::path::{Path, PathBuf};

use admin::console_users::{ConsoleAccounts, parse};

use crate::error::ConsoleError;

/// The bytes of the file, or why it cannot be read.
type FileContent = Result<Vec<u8>, String>;

#[derive(Debug)]
pub(super) struct UsersFile {
    path: PathBuf,
    /// The content at the last poll.
    last_read: FileContent,
    /// The last content that was accepted or refused.
    last_parsed: FileContent,
}

impl UsersFile {
    /// Reads the file for the first time.
    pub fn open(path: &Path) -> Result<(Self, ConsoleAccounts), ConsoleError> {
        let last_read = read(path);
        let file = Self { path: path.to_owned(), last_parsed: last_read.clone(), last_read };
        let accounts = file.parse_accounts()?;
        Ok((file, accounts))
    }

    /// Rereads the file, and returns each new content once. It must be unchanged since the previous poll, because a
    /// program may still be writing it.
    pub fn poll_change(&mut self) -> Option<Result<ConsoleAccounts, ConsoleError>> {
        let before = std::mem::replace(&mut self.last_read, read(&self.path));
        (self.last_read == before && self.last_read != self.last_parsed).then(|| {
            self.last_parsed = before;
            self.parse_accounts()
        })
    }

    fn parse_accounts(&self) -> Result<ConsoleAccounts, ConsoleError> {
        let failed =
            |reason: String| ConsoleError::UsersFile { path: self.path.display().to_string(), reason };
        self.last_parsed.clone().and_then(|bytes| parse(&bytes)).map_err(failed)
    }
}

fn read(path: &Path) -> FileContent {
    std::fs::read(path).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_once_when_it_is_complete() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("users");
        let write = |text: &str| std::fs::write(&path, text).unwrap();
        write("ann=pw");
        let (mut file, _) = UsersFile::open(&path).unwrap();
        assert!(file.poll_change().is_none());
        for (text, is_valid) in [
            ("ann=other", true),
            ("dev=secret,observer\n", true),
            ("dev=secret,observer", true),
            ("dev=observer", false),
            ("dev=secret，observer", false),
            ("", false),
            ("dev=secret,obs\n", false),
            ("dev=secret,observer\n", true),
        ] {
            write(text);
            assert!(file.poll_change().is_none(), "{text:?} may still grow");
            assert_eq!(file.poll_change().unwrap().is_ok(), is_valid, "{text:?}");
            assert!(file.poll_change().is_none(), "{text:?} was judged");
        }
        std::fs::remove_file(&path).unwrap();
        assert!(file.poll_change().is_none());
        assert!(file.poll_change().unwrap().is_err());
    }
}

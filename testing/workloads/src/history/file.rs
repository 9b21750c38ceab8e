//! The history on disk: one JSON object per line, written by one thread fed by a bounded channel.
//!
//! A worker that outpaces the disk blocks. No event is dropped, because a missing completion would turn an acknowledged
//! send into one of unknown outcome.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;

use super::event::Event;
use super::recorder::Recorder;
use crate::error::{Error, Result};

/// Events that may wait for the disk.
const CHANNEL_CAPACITY: usize = 65_536;

/// The thread that owns the file.
#[derive(Debug)]
pub struct HistoryWriter {
    path: PathBuf,
    thread: JoinHandle<std::io::Result<u64>>,
}

impl HistoryWriter {
    /// Begins a history in this file; time 0 is now.
    pub fn create(path: &Path) -> Result<(Recorder, Self)> {
        let failed = |source| Error::File { action: "creating", path: path.to_owned(), source };
        let file = File::create(path).map_err(failed)?;
        let (sender, receiver) = sync_channel::<Event>(CHANNEL_CAPACITY);
        let thread = std::thread::Builder::new().name("history".to_owned()).spawn(move || {
            let mut out = BufWriter::with_capacity(1 << 20, file);
            let mut written = 0;
            for event in receiver {
                write_events(&mut out, [&event])?;
                written += 1;
            }
            out.flush()?;
            Ok(written)
        });
        let thread = thread.map_err(failed)?;
        Ok((Recorder::to_file(sender), Self { path: path.to_owned(), thread }))
    }

    /// Waits until every event is in the file. All recorders must have been dropped.
    pub fn finish(self) -> Result<u64> {
        let written = self.thread.join().map_err(|_| std::io::Error::other("the history thread panicked"));
        written.and_then(|inner| inner).map_err(|source| Error::File {
            action: "writing",
            path: self.path,
            source,
        })
    }
}

/// Writes a complete history in the format of [`HistoryWriter`].
pub fn write(path: &Path, events: &[Event]) -> Result<()> {
    let failed = |source| Error::File { action: "writing", path: path.to_owned(), source };
    let mut out = BufWriter::new(File::create(path).map_err(failed)?);
    write_events(&mut out, events).and_then(|()| out.flush()).map_err(failed)
}

fn write_events<'a>(
    out: &mut impl Write,
    events: impl IntoIterator<Item = &'a Event>,
) -> std::io::Result<()> {
    for event in events {
        serde_json::to_writer(&mut *out, event)?;
        out.write_all(b"\n")?;
    }
    Ok(())
}

/// Reads a history back.
pub fn read(path: &Path) -> Result<Vec<Event>> {
    let failed = |source| Error::File { action: "reading", path: path.to_owned(), source };
    let file = BufReader::new(File::open(path).map_err(failed)?);
    let mut events = Vec::new();
    for (index, line) in file.lines().enumerate() {
        let line = line.map_err(failed)?;
        events.push(
            serde_json::from_str(&line).map_err(|source| Error::HistoryLine { line: index + 1, source })?,
        );
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Completion, OpOutcome, Response, pair_events};

    #[test]
    fn a_recorded_history_reads_back_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.jsonl");
        let (recorder, writer) = HistoryWriter::create(&path).unwrap();
        let first = recorder.invoke(0, Call::Send { queue: 0, value: 1 });
        let second = recorder.invoke(1, Call::Tail { queue: 0, node: 0 });
        recorder.complete(1, second, &Completion::Ok(Response::End(0)));
        recorder.complete(0, first, &Completion::Fail("refused".to_owned()));
        drop(recorder);
        assert_eq!(writer.finish().unwrap(), 4);
        let events = read(&path).unwrap();
        write(&path, &events).unwrap();
        assert_eq!(read(&path).unwrap(), events);
        let (operations, faults) = pair_events(events).unwrap();
        assert!(faults.is_empty());
        assert_eq!(operations[0].outcome, OpOutcome::Fail);
        assert_eq!(operations[1].response, Some(Response::End(0)));
    }
}

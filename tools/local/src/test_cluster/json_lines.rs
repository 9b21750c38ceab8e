//! Values as lines of JSON on a pipe.

use std::io::{self, BufRead, BufReader, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

const LINE_BYTES_MAX: u64 = 1 << 20;

/// The values read from a pipe, or their parse errors.
pub(super) type JsonLines<T> = mpsc::Receiver<Result<T, String>>;

/// Reads on its own thread, which calls `on_eof` at the end of the pipe.
pub(super) fn read<T: DeserializeOwned + Send + 'static>(
    name: &str,
    pipe: impl Read + Send + 'static,
    on_eof: impl FnOnce() + Send + 'static,
) -> io::Result<JsonLines<T>> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let mut pipe = BufReader::new(pipe);
        while let Some(value) = next(&mut pipe)
            && sender.blocking_send(value).is_ok()
        {}
        on_eof();
    })?;
    Ok(receiver)
}

fn next<T: DeserializeOwned>(pipe: &mut impl BufRead) -> Option<Result<T, String>> {
    let mut line = Vec::new();
    let bytes = pipe.take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut line).ok().filter(|bytes| *bytes > 0)?;
    if bytes as u64 <= LINE_BYTES_MAX {
        return Some(serde_json::from_slice(&line).map_err(|error| error.to_string()));
    }
    if !line.ends_with(b"\n") {
        pipe.skip_until(b'\n').ok()?;
    }
    Some(Err(format!("a line must not be longer than {LINE_BYTES_MAX} bytes")))
}

pub(super) fn write(mut pipe: impl Write, value: &impl Serialize) -> io::Result<()> {
    pipe.write_all((serde_json::to_string(value)? + "\n").as_bytes())?;
    pipe.flush()
}

//! Reports a completed startup where scripts for RocketMQ look for it: on stdout, and in files such as
//! `~/logs/rocketmqlogs/namesrv.log`, which the health checks of compose files search for "boot success".

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use crate::output::print_line;
use crate::version;

/// The directories of RocketMQ's log files, separated by colons. The image for RocketMQ's compose files sets it.
const DIRECTORIES_VARIABLE: &str = "TRIREME_BOOT_LOG_DIRECTORIES";

/// Prints `line`, and appends it to `<name>.log` for each of `names`, in the directories that the environment lists.
pub fn announce_startup(names: &[&str], line: &str) {
    let directories = std::env::var_os(DIRECTORIES_VARIABLE).unwrap_or_default();
    let text = format!("{} logs to the container's output, not to this file.\n{line}\n", version::describe());
    for directory in std::env::split_paths(&directories).filter(|path| !path.as_os_str().is_empty()) {
        for name in names {
            let file = format!("{name}.log");
            // Many compose files mount a directory that only root can write, and never read it.
            if let Err(error) = append(&directory, &file, &text) {
                let path = directory.join(file);
                tracing::info!(path = %path.display(), %error, "cannot write the startup line for health checks");
            }
        }
    }
    print_line(line);
}

/// Appends, because a volume may still hold RocketMQ's own log under this name.
fn append(directory: &Path, file: &str, text: &str) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    File::options().create(true).append(true).open(directory.join(file))?.write_all(text.as_bytes())
}

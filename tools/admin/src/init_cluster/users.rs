//! The console's users: one file in `secrets`, of which each machine's directory has a copy.
//!
//! Always true: an edit of any copy reaches that file, and after a run all copies are equal to it. `apply` keeps them equal when it
//! takes over the edits that were made on a machine.

use anyhow::{Result, anyhow, ensure};
use daemon::Properties;

use super::directory::{Directory, File, SECRET};
use super::files::filled;
use super::merge::{Base, merge, value, with_values};
use super::plan::Plan;
use super::secrets::Passwords;
use crate::console_users::parse;

pub(super) const USERS_FILE: &str = "secrets/console-users.properties";
/// In a machine's directory.
pub(super) const COPY: &str = "console/console-users.properties";
/// The text that the copies last got, by which an edited copy differs from an outdated one.
const COPIED_FILE: &str = "secrets/.console-users-copied";

/// The file before any edit.
pub(super) fn generated(path: &str, passwords: &Passwords) -> File {
    let operator = ("operator", passwords.get("operator").unwrap_or_default());
    File::new(path, filled(include_str!("templates/console-users.properties"), &[operator]), SECRET)
}

/// Merges the edits of the copies into the one file. Releases up to 0.10.0 had only the copies, each with a record of its own.
pub(super) fn gather(
    directory: &mut Directory,
    last: &Plan,
    passwords: &Passwords,
    records: &mut Properties,
) -> Result<()> {
    let generated = generated(USERS_FILE, passwords).text;
    if Base::recorded(records, USERS_FILE).is_none() {
        Base::of(USERS_FILE, &generated).record(records, USERS_FILE);
    }
    let copied = directory.read(COPIED_FILE)?;
    let found = directory.read_bytes(USERS_FILE)?.or(directory.read_bytes(COPIED_FILE)?);
    let mut users = found.unwrap_or_else(|| generated.into_bytes());
    for path in last.hosts().map(|host| format!("{host}/{COPY}")) {
        let recorded = Base::take(records, &path);
        let base = copied.as_ref().map(|text| Base::of(&path, text)).or(recorded).unwrap_or_default();
        let Some(own) = directory.read_bytes(&path)? else { continue };
        if !base.has_text(&daemon::text_of_file(&own)) {
            check(&path, &own)?;
        }
        let merged = merge(&path, &own, &base, &users)?;
        ensure!(
            merged.conflicts.is_empty(),
            "{path} has another line for {} than {USERS_FILE}, another machine's copy or passwords.properties has got since the \
             last run: make them agree, because all consoles have the same users",
            merged.conflicts.join(", ")
        );
        users = merged.bytes;
    }
    directory.add(USERS_FILE, users, SECRET);
    Ok(())
}

/// Gives each machine of the plan a copy of the file, and removes the copies of the machines that have left.
pub(super) fn copy(directory: &mut Directory, plan: &Plan, last: Option<&Plan>) -> Result<()> {
    let users = directory.read_bytes(USERS_FILE)?.unwrap_or_default();
    check(USERS_FILE, &users)?;
    for host in last.into_iter().flat_map(Plan::hosts).filter(|host| plan.set_of(host).is_none()) {
        directory.remove(format!("{host}/{COPY}"));
    }
    for host in plan.hosts() {
        directory.add(format!("{host}/{COPY}"), users.clone(), SECRET);
    }
    directory.add(COPIED_FILE, users, SECRET);
    Ok(())
}

/// A running console ignores a file with an error, but no console starts with it.
pub(super) fn check(path: &str, users: &[u8]) -> Result<()> {
    parse(users).map(drop).map_err(|reason| anyhow!("no console would start with {path}: {reason}"))
}

/// A file that was written by hand, with the wanted users that it lacks.
pub(super) fn completed(own: &[u8], wanted: &[u8]) -> Result<Vec<u8>> {
    let (present, wanted) = (Properties::parse_bytes(own)?, Properties::parse_bytes(wanted)?);
    let names = wanted.iter().map(|(name, _)| name);
    with_values(own, &Vec::from_iter(names.filter(|name| value(&present, name).is_none())), &wanted)
}

/// Whether two files differ only in their comments, blanks and order.
pub(super) fn agree(one: &[u8], other: &[u8]) -> bool {
    parse(one).is_ok_and(|users| parse(other) == Ok(users))
}

//! Checks that the public libraries, and the programs' options and keys, are compatible with the last release.
//!
//! `promises/libraries` has a file for each crate: its public items, one per line, as `public-api` writes them.
//! `promises/programs.txt` has a line for each option, command and configuration key: a command line, and a word that
//! its output must contain. Every line must still hold. `recording` adds new ones at the next release.

use std::collections::{BTreeMap, HashSet};
use std::io::Write;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use public_api::Builder;

/// Fails and names what is missing or has another signature. `programs` is the directory of the programs.
pub fn check(root: &Path, programs: &Path) -> anyhow::Result<()> {
    let mut broken = broken_outputs(root, programs)?;
    describe_libraries(root)?;
    for file in std::fs::read_dir(root.join("xtask/promises/libraries"))? {
        let path = file?.path();
        let name =
            path.file_stem().and_then(|name| name.to_str()).context("a file is named after a crate")?;
        let promised = std::fs::read_to_string(&path)?;
        let items: HashSet<String> = public_items(root, name)?.into_iter().collect();
        broken.extend(promised.lines().filter(|line| !items.contains(*line)).map(str::to_owned));
    }
    if broken.is_empty() {
        return Ok(());
    }
    broken.sort();
    anyhow::bail!(
        "the last release has these, and now they are gone or have changed. Bring them back. If users gain from the change, \
         remove their lines from xtask/promises instead, and write an upgrade note in CHANGELOG.md:\n  {}",
        broken.join("\n  ")
    )
}

/// Prints the public items of these crates, as the lines of their promises.
pub fn print(root: &Path, names: &[String]) -> anyhow::Result<()> {
    describe_libraries(root)?;
    for name in names {
        writeln!(std::io::stdout(), "{}", public_items(root, name)?.join("\n"))?;
    }
    Ok(())
}

/// The lines of `programs.txt` that are not true.
fn broken_outputs(root: &Path, programs: &Path) -> anyhow::Result<Vec<String>> {
    let promised = std::fs::read_to_string(root.join("xtask/promises/programs.txt"))?;
    let mut by_command: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in promised.lines() {
        let (command, word) = line.split_once(": ").context("a line has a command and a word")?;
        by_command.entry(command).or_default().push(word);
    }
    let mut broken = Vec::new();
    for (command, words) in by_command {
        let text = output_of(programs, command)?;
        let is_word_char = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
        let found: HashSet<&str> = text.split(|letter| !is_word_char(letter)).collect();
        broken.extend(
            words.iter().filter(|word| !found.contains(**word)).map(|word| format!("{command}: {word}")),
        );
    }
    Ok(broken)
}

/// What a command line prints.
pub fn output_of(programs: &Path, command: &str) -> anyhow::Result<String> {
    let mut arguments = command.split(' ');
    let program = programs.join(arguments.next().unwrap_or_default());
    let output = Command::new(&program).args(arguments).output();
    let output = output.with_context(|| format!("running {}", program.display()))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs rustdoc with JSON output on all crates. Warnings are errors, which saves CI a second pass for the lints.
pub fn describe_libraries(root: &Path) -> anyhow::Result<()> {
    // rustdoc writes JSON only as an unstable option, whose format `public-api` knows for the Rust version of Cargo.toml.
    let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["doc", "-q", "--workspace", "--no-deps"])
        .env("RUSTDOC", root.join("xtask/unstable-rustdoc"))
        .env("RUSTDOCFLAGS", "-Dwarnings -Zunstable-options --output-format json")
        .current_dir(root)
        .status()?;
    anyhow::ensure!(status.success(), "rustdoc failed");
    Ok(())
}

/// What a crate makes public, one item a line.
pub fn public_items(root: &Path, name: &str) -> anyhow::Result<Vec<String>> {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), Into::into);
    let json = target.join("doc").join(format!("{name}.json"));
    let api =
        Builder::from_rustdoc_json(json).omit_blanket_impls(true).omit_auto_trait_impls(true).build()?;
    Ok(api.items().map(ToString::to_string).collect())
}

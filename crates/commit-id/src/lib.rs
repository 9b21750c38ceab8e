//! The Git commit that a program is built from.
//!
//! This is a macro because a build script would recompile its package and all dependents after each commit. Only `main`
//! functions expand it, so a commit only relinks the programs.

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.git");
/// How many hexadecimal digits of the commit are kept.
const DIGITS: usize = 12;

/// Expands to an `Option<&'static str>` with the abbreviated commit. It is `None` outside a Git checkout.
#[proc_macro]
pub fn commit_id(_: TokenStream) -> TokenStream {
    let head = rev_parse(&["HEAD"]);
    let commit = head.as_deref().and_then(|head| head.get(..DIGITS));
    // Git appends to the reflog whenever HEAD moves. Including that file makes Cargo compile the caller again then.
    let reflog = rev_parse(&["--path-format=absolute", "--git-path", "logs/HEAD"]);
    let dependency = match reflog.filter(|path| Path::new(path).is_file()) {
        Some(path) => format!("const _: &[u8] = include_bytes!({path:?});"),
        None => String::new(),
    };
    format!("{{ {dependency} {commit:?} }}").parse().expect("a block with two literals is valid Rust")
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    // With `--git-dir`, a source archive inside another repository does not get that repository's commit.
    let output =
        Command::new("git").args(["--git-dir", REPOSITORY, "rev-parse"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

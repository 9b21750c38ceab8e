//! Finds tests that Cargo would skip silently, because their target has `test = false` or `doctest = false` to save a
//! build.

use std::path::Path;

/// A message for each file with a test that does not run.
pub(crate) fn violations(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut violations = Vec::new();
    for folder in crate::workspace::crates(root)? {
        for table in std::fs::read_to_string(folder.join("Cargo.toml"))?.split("\n[") {
            let mut files = Vec::new();
            if table.starts_with("lib]") {
                crate::sources::collect(&folder.join("src"), &mut files)?;
            } else if let Some(path) = table.lines().find_map(|line| line.strip_prefix("path = ")) {
                files.push(folder.join(path.trim_matches('"')));
            }
            for file in files.iter().filter(|file| file.is_file()) {
                if let Some(line) = skipping_line(table, &std::fs::read_to_string(file)?) {
                    let name = file.strip_prefix(root).unwrap_or(file).display();
                    violations
                        .push(format!("{name} has a test that never runs: remove `{line}` from Cargo.toml"));
                }
            }
        }
    }
    Ok(violations)
}

/// The line of a target's table that skips a test in `source`.
fn skipping_line<'a>(table: &'a str, source: &str) -> Option<&'a str> {
    let fences = source.lines().filter_map(|line| {
        line.trim().strip_prefix("//")?.strip_prefix(['/', '!'])?.trim().strip_prefix("```")
    });
    let has_doctest = fences.step_by(2).any(|language| language != "text");
    table.lines().find(|line| match *line {
        "test = false" => source.contains("#[cfg(test)]"),
        "doctest = false" => has_doctest,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_is_a_violation_only_where_its_kind_is_turned_off() {
        let (unit, doc) = ("#[cfg(test)]\nmod tests;", "/// ```\n/// run();\n/// ```");
        assert!(skipping_line("test = false", unit).is_some());
        assert!(skipping_line("doctest = false", doc).is_some());
        assert!(skipping_line("test = false", doc).is_none());
        assert!(skipping_line("doctest = false", unit).is_none());
        assert!(skipping_line("doctest = false", "//! ```text\n//! a layout\n//! ```").is_none());
    }
}

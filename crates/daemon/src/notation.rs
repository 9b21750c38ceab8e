//! Detects shell and template notation in a path or a list. A properties file takes such text literally, so the value
//! would silently mean something else.
//!
//! Invariant: a path that exists is accepted, so a store stays where an earlier start put it.

use std::path::Path;

const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];

pub(crate) const PLAIN_PATH_RULE: &str = "one literal path: a server expands no ~, variable or template, removes no quotes, and \
                                     accepts no list, URL or drive letter";

/// Whether the path is free of shell and template notation, except in components that exist on disk.
pub(crate) fn is_plain_path(text: &str) -> bool {
    let is_notation = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_first = path.parent() == Some(Path::new(""));
        let has_drive = matches!(name.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic());
        (is_first && (name.starts_with(['~', '%']) || has_drive))
            || name.starts_with(QUOTES)
            || name.ends_with(QUOTES)
            // A list (`/a,/b` or `/a:/b`) or a URL (`file:/a`) has a component that ends like this.
            || name.ends_with([',', ':'])
            || (name.starts_with('%') && name.ends_with('%'))
            || ["$", "{{", "<", ";", " #", "\t#"].iter().any(|pattern| name.contains(pattern))
    };
    !Path::new(text.trim()).ancestors().any(|path| is_notation(path) && !path.exists())
}

/// Whether this is one name, number or address, and not several with some separator between them.
pub fn is_single_list_item(text: &str) -> bool {
    text.trim().chars().all(|letter| letter.is_alphanumeric() || ".-_:[]%/".contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_in_the_notation_of_a_shell_is_not_plain() {
        for path in [
            "~",
            "~/store",
            "~mq/store",
            "$HOME/store",
            "${STORE}/a",
            "/data/$(hostname)/store",
            "\"/data/store\"",
            "'store'",
            "“/data/store”",
            "/data/store # the large disk",
            "D:/rocketmq/store",
            "%USERPROFILE%/store",
            "/data/%HOSTNAME%/store",
            "/data/{{ name }}",
            "/data/<name>/store",
            "file:///data/store",
            "s3://cold/store",
            "/disk1/store;/disk2/store",
            "/disk1/store,/disk2/store",
            "/disk1/store:/disk2/store",
            "/data/store;",
        ] {
            assert!(!is_plain_path(path), "{path}");
        }
    }

    #[test]
    fn ordinary_paths_are_plain() {
        for path in ["", "store", "../a", "/data/my store/", "/数据/store", "/o'neil/a~1/50%/c#/a:b/a,b"] {
            assert!(is_plain_path(path), "{path}");
        }
    }

    #[test]
    fn a_directory_that_exists_is_meant_whatever_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path().join("CORP$mq");
        let store = home.join("store").display().to_string();
        assert!(!is_plain_path(&store));
        std::fs::create_dir(&home).unwrap();
        assert!(is_plain_path(&store));
        assert!(!is_plain_path(&format!("{store}/$NAME")));
    }
}

//! Allowed imports inside a crate: each module, a folder or a file at the root, may import only those to its left.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// A folder, and its modules, the lowest first. `lib.rs`, `main.rs`, the folder's own `mod.rs` and tests may import any of them.
const MODULE_ORDER: &[(&str, &str)] = &[
    (
        "broker/src",
        "config error stats request metadata feature auth clients produce consume scheduled transaction retention grpc parts \
         admin metrics server cli",
    ),
    ("broker/src/metadata", "consumer_offset consumer_group topic shared_config name_server initial_offset"),
    ("broker/src/consume", "offset_requests held pull queries pop lite"),
    ("broker/src/scheduled", "delivery timer delay"),
    ("broker/src/retention", "pin tiered"),
    ("broker/src/server", "lifecycle broker proxy"),
    (
        "broker/src/cli",
        "proxy_file rehearsal import_command forced_recovery restore_backup restore_command broker_command proxy_command",
    ),
    (
        "broker/crates/broker-log/src",
        "group_version leadership store_config state recovery error owner broker_log pending_creations local raft open",
    ),
    (
        "crates/store/src",
        "config download error pending read_request index consume_queue light remote unread hooks commit_log state recovery \
         maintenance store",
    ),
    (
        "raft-log/src",
        "error status fatal stage_latencies bulk wait_diagnostics storage config net membership repair consensus migrations \
         start raft_log take_over_poll",
    ),
];

/// The order of the gRPC endpoint's files, whichever subfolder they are in.
const GRPC_ENDPOINT_ORDER: (&str, &str) = (
    "broker/src/grpc",
    "status name_checks credentials known_clients filter settings long_polling transaction_id stored_message popped_message \
     send_properties recent_lite_changes command_queue client_commands cluster authenticator admission endpoint_state \
     connection_activity receive_filters client client_shedding refusals route send transaction offsets lite pop_request \
     pop_fan_out leases lease_confirmations acknowledge delivery receive lite_subscription heartbeat telemetry_streams \
     telemetry session endpoint mod",
);

/// The order of a replica's files, whichever subfolder they are in: its parts, the struct that holds them, what works on that, and its start.
const RAFT_REPLICA_ORDER: (&str, &str) = (
    "broker/crates/broker-log/src/raft",
    "replica_config group_space retention_state ack_watermark in_flight append_state leader_state space_search succession \
     group_clock group_history group_monitor broker_name_state membership_lock log_start version_table replica_addresses \
     state_file snapshot derived_state integrity role applier stamper saver size_limits member_request read_fence \
     buffered_changes loss leader_transfer step_down group_view group_identity name_servers diagnosis obstacles membership \
     configured_peers bootstrap rejoining clock_comparison auto_transfer leader_probe term retention comparison \
     request_handler log_starter classic_store migrations upgrade role_watcher tasks replica_log salvage new_group startup \
     mod",
);

/// The known imports that point to the right: folder, file, and the imported module.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    ("broker/crates/broker-log/src", "broker_log.rs", "local"),
    ("broker/crates/broker-log/src", "broker_log.rs", "raft"),
    ("broker/crates/broker-log/src", "group_version.rs", "error"),
    ("crates/store/src", "config.rs", "consume_queue"),
    ("crates/store/src", "config.rs", "maintenance"),
    ("crates/store/src", "commit_log/appender/mod.rs", "state"),
    ("crates/store/src", "commit_log/appender/raw.rs", "state"),
    ("crates/store/src", "commit_log/dispatch.rs", "state"),
    ("crates/store/src", "commit_log/light_records.rs", "state"),
    ("crates/store/src", "state/mod.rs", "maintenance"),
    ("crates/store/src", "state/pin.rs", "maintenance"),
    ("crates/store/src", "state/pin.rs", "recovery"),
];

/// Every import that points to the right, every module that the table does not know, and every exception that is not needed.
pub(crate) fn violations(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut violations = Vec::new();
    let mut unused: BTreeSet<_> = EXCEPTIONS.iter().collect();
    for (folder, order) in MODULE_ORDER {
        let sources = root.join(folder);
        let modules: Vec<&str> = order.split_whitespace().collect();
        let (parent_file, parent_path) = match folder.split_once("/src/") {
            Some((_, module)) => ("mod.rs", format!("crate::{}::", module.replace('/', "::"))),
            None => ("lib.rs", "crate::".to_owned()),
        };
        let exports = paths(&std::fs::read_to_string(sources.join(parent_file))?, "use ");
        for path in checked_files(&sources)? {
            let file = path.strip_prefix(&sources)?.to_string_lossy();
            if file == parent_file {
                continue;
            }
            let module = file.split(['/', '.']).next().unwrap_or_default();
            let Some(level) = modules.iter().position(|known| *known == module) else {
                violations
                    .push(format!("{folder}/{module} is missing from the order in xtask/src/folders.rs"));
                continue;
            };
            let depth = file.split('/').filter(|part| *part != "mod.rs").count();
            for import in imports(&std::fs::read_to_string(&path)?, &parent_path, depth, &exports) {
                if !modules[level + 1..].contains(&&*import) {
                    continue;
                }
                match EXCEPTIONS.iter().find(|known| **known == (*folder, &*file, &*import)) {
                    Some(exception) => drop(unused.remove(exception)),
                    None => violations.push(format!("{folder}/{file} imports {import}, which is above it")),
                }
            }
        }
    }
    violations.extend(
        unused.iter().map(|known| format!("remove the unused exception {known:?} from xtask/src/folders.rs")),
    );
    violations.extend(violations_in_folder(root, GRPC_ENDPOINT_ORDER)?);
    violations.extend(violations_in_folder(root, RAFT_REPLICA_ORDER)?);
    violations.sort();
    violations.dedup();
    Ok(violations)
}

/// Every import between the modules of one folder that points to the right. A module that the order lacks has the place of its folder,
/// or else comes first.
fn violations_in_folder(root: &Path, (folder, order): (&str, &str)) -> anyhow::Result<Vec<String>> {
    let (sources, mut violations) = (root.join(folder), Vec::new());
    let from_root = format!("crate::{}::", folder.rsplit('/').next().unwrap_or(folder));
    let level = |module: &str| order.split_whitespace().position(|known| known == module);
    for path in checked_files(&sources)? {
        let file = path.strip_prefix(&sources)?.to_string_lossy();
        let own = file
            .split(['/', '.'])
            .filter(|part| *part != "mod" || file == "mod.rs")
            .filter_map(level)
            .next_back();
        let code = production_code(&std::fs::read_to_string(&path)?);
        let imports = [paths(&code, "super::"), paths(&code, &from_root)].concat();
        let modules =
            imports.iter().filter_map(|path| path.iter().take(2).rfind(|part| level(part).is_some()));
        let above = modules.filter(|import| level(import) > own);
        violations.extend(above.map(|import| {
            format!("{folder}/{file} imports {import}, which is above it in xtask/src/folders.rs")
        }));
    }
    Ok(violations)
}

/// The Rust files below a folder, without tests and crate roots.
fn checked_files(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_test = name.ends_with("_tests.rs") || name.starts_with("test_");
        if path.is_dir() {
            files.append(&mut checked_files(&path)?);
        } else if name.ends_with(".rs") && !is_test && name != "lib.rs" && name != "main.rs" {
            files.push(path);
        }
    }
    Ok(files)
}

/// The children of the module `parent_path` that a file names. The file is `depth` modules below that one, which re-exports `exports`.
fn imports(text: &str, parent_path: &str, depth: usize, exports: &[Vec<String>]) -> BTreeSet<String> {
    let code = production_code(text);
    let from_root =
        [parent_path.to_owned(), "super::".repeat(depth)].into_iter().flat_map(|root| paths(&code, &root));
    let module = |path: Vec<String>| {
        let export = exports.iter().find(|export| export.last() == path.first());
        export.unwrap_or(&path).first().cloned()
    };
    from_root.filter_map(module).collect()
}

/// A file without its comments, its module of tests, and the lines that only tests compile.
fn production_code(text: &str) -> String {
    let mut code = String::new();
    let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    while let Some(line) = lines.next() {
        if line != "#[cfg(test)]" {
            code.extend([line, "\n"]);
        } else if lines.next().is_some_and(|item| item.contains("mod ") && item.ends_with('{')) {
            break;
        }
    }
    code
}

/// The paths that follow each `prefix`, with braces expanded: `a::{b, c::d}` is `a::b` and `a::c::d`.
fn paths(code: &str, prefix: &str) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    for (at, _) in code.match_indices(prefix) {
        expand(&code[at + prefix.len()..], Vec::new(), &mut paths);
    }
    paths
}

/// Adds the paths of the tree at the start of `text`, which continues `path`. Returns the text after the tree.
fn expand<'a>(text: &'a str, mut path: Vec<String>, paths: &mut Vec<Vec<String>>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest, path.clone(), paths);
            let Some(end) = rest.find([',', '}']) else { return "" };
            if rest[end..].starts_with('}') {
                return &rest[end + 1..];
            }
            rest = &rest[end + 1..];
        }
    }
    let end = text.find(|letter: char| !letter.is_alphanumeric() && letter != '_').unwrap_or(text.len());
    if end == 0 && !text.starts_with('*') {
        return text;
    }
    path.push(text[..end].to_owned());
    if let Some(rest) = text[end..].strip_prefix("::").filter(|rest| !rest.starts_with('<')) {
        return expand(rest, path, paths);
    }
    paths.push(path);
    &text[end..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imported_modules(text: &str) -> Vec<String> {
        imports(text, "crate::", 2, &paths("pub use parts::{BrokerParts, Start};", "use "))
            .into_iter()
            .collect()
    }

    #[test]
    fn every_form_of_an_import_is_seen() {
        assert_eq!(
            imported_modules("use crate::log::Log;\nfn f(a: crate::topic::Topic) {}"),
            ["log", "topic"]
        );
        assert_eq!(
            imported_modules("use crate::{\na::{self, X},\nb as c,\nd::*,\n};\nuse e::f;"),
            ["a", "b", "d"]
        );
        assert_eq!(imported_modules("use super::sibling;\nuse super::super::admin::X;"), ["admin"]);
        assert_eq!(imported_modules("use crate::BrokerParts;"), ["parts"]);
    }

    #[test]
    fn imports_of_tests_and_comments_are_not_seen() {
        let text = "/// [`crate::a`]\n#[cfg(test)]\nuse crate::b;\nuse crate::c;\n#[cfg(test)]\nmod tests {\nuse crate::d;";
        assert_eq!(imported_modules(text), ["c"]);
    }
}

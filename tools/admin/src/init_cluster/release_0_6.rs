//! Adopts a directory of release 0.6.0, which recorded no checksums.
//!
//! A file is untouched if it has the fixed lines of one of that release's templates, and the plan's values in its other lines.

use daemon::Properties;

use super::directory::{Directory, File};
use super::merge::{Base, checksum};
use super::plan::Plan;

/// How the lines begin that had a placeholder, separated by `|`.
const VARIABLE_LINES: &str = "# A replica of|# Copies the files|identity=|host=|hosts=|data=|stores=|virtual_ip=|ports=|\
    brokers=|brokerName=|namesrvAddr=|listenPort=|storePathRootDir=|dLegerGroup=|dLegerPeers=|preferredLeaderIds=|\
    raftGroupAddress=|metricsPromExporterPort=|initAuthenticationUser=|innerClient|export NAMESRV_ADDR=|export ENDPOINTS=|\
    export MQ_PASSWORD=|caFile=|secretKey:|MQBROKER_OPTIONS=|RequiresMountsFor=|ReadWritePaths=|tls.server.mode=|\
    virtual_router_id |priority |ip saddr |listen |bind |backend |server |use-server ";

/// The checksum of each template's [`fixed_lines`].
const TEMPLATES: [&str; 15] = [
    "3488560cbdcf3a8b", // broker.conf
    "450886e1ae30fbb6", // create-example
    "8a0f8670dbf787e0", // env
    "ef620afe4d34a826", // haproxy.cfg
    "ac7c24981ee16a2c", // install
    "c44db5a1c114bfa7", // keepalived.conf
    "e8446b7b784bedae", // mqadmin.properties
    "f56880db55a4d01b", // mqbroker
    "c4e2985c9d7d30ce", // namesrv.conf
    "015ed51d9da75d7d", // resets.nft
    "4a0df4cd9d35a8c2", // stores.conf
    "9cf44156b25a48de", // tls.properties
    "113ef8128e41dfbb", // tools.yml
    "dc456e2cfe549977", // trireme-ready
    "a3f56c89f4874752", // virtual-ip.nft
];

/// The files whose settings or commands have changed since. An edited one needs a merge.
const OUTDATED: [&str; 7] = [
    "/install",
    "/create-example",
    "/keepalived.conf",
    "/trireme-ready",
    "/haproxy.cfg",
    "/resets.nft",
    "/virtual-ip.nft",
];

/// Returns the checksums that the release would have recorded. `former` has the files of its plan, from today's templates.
///
/// Its `install` kept no copy of what it installed, which today's script needs for a merge. So each host's directory gets one.
pub(super) fn adopt(directory: &mut Directory, plan: &Plan, former: &[File]) -> anyhow::Result<Properties> {
    let mut checksums = Properties::new();
    for file in former {
        let Some(found) = directory.read(&file.path)? else { continue };
        if is_untouched(&found, file) {
            Base::of(&file.path, &found).record(&mut checksums, &file.path);
        } else if !OUTDATED.iter().any(|name| file.path.ends_with(name)) {
            Base::of(&file.path, &file.text).record(&mut checksums, &file.path);
        }
        let Some((host, path)) = file.path.split_once('/') else { continue };
        let copy = format!("{host}/.0.6.0/{path}");
        if plan.hosts().any(|known| known == host) && path.contains('/') && directory.read(&copy)?.is_none() {
            directory.add(File::secret(copy, found));
        }
    }
    Ok(checksums)
}

fn is_untouched(found: &str, today: &File) -> bool {
    // The values in a script only repeat the plan, and today's scripts have other variables.
    let is_script = found.starts_with("#!");
    let mut values = found.lines().filter(|line| variable_start(line).is_some() && !line.starts_with('#'));
    TEMPLATES.contains(&checksum(&fixed_lines(found)).as_str())
        && (is_script || values.all(|line| today.text.lines().any(|wanted| has_same_values(line, wanted))))
}

/// Compares a line of the release with one of today. HAProxy's lines have other options by now.
fn has_same_values(line: &str, today: &str) -> bool {
    match variable_start(line) {
        Some("server ") => {
            format!("{today} ").starts_with(&format!("{} ", line.trim_end_matches(" no-check")))
        }
        _ => line == today || line == "backend brokers",
    }
}

/// The text without its values, and without the repetitions for several machines and Raft groups.
fn fixed_lines(text: &str) -> String {
    let mut lines = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        match variable_start(line) {
            Some(start) if lines.contains(&start) => {}
            start => lines.push(start.unwrap_or(line)),
        }
    }
    lines.join("\n")
}

fn variable_start(line: &str) -> Option<&'static str> {
    let line = line.trim_start();
    let is_virtual_ip = line.starts_with(|first: char| first.is_ascii_digit());
    VARIABLE_LINES.split('|').find(|start| line.starts_with(start)).or_else(|| is_virtual_ip.then_some(""))
}

//! Differential test of permissions: RocketMQ's broker and ours get the same users and random requests, and must make
//! the same decisions.
//!
//! One Java process (`testing/interop/java/acl`) calls both, with RocketMQ's own client and signature, and prints every
//! difference.

use std::fmt::Write;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use fastrand::Rng;

use crate::matrix::MatrixRow;
use crate::report::{self, CheckResult};
use crate::server::Flavour;
use crate::test_env::TestEnv;
use crate::{RunContext, ports, prepare};

/// The auth settings of a 5.x broker. Ours accepts the same lines.
const USERS: [(&str, &str); 8] = [
    ("authenticationEnabled", "true"),
    (
        "authenticationProvider",
        "org.apache.rocketmq.auth.authentication.provider.DefaultAuthenticationProvider",
    ),
    (
        "authenticationMetadataProvider",
        "org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider",
    ),
    ("authorizationEnabled", "true"),
    ("authorizationProvider", "org.apache.rocketmq.auth.authorization.provider.DefaultAuthorizationProvider"),
    (
        "authorizationMetadataProvider",
        "org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider",
    ),
    ("initAuthenticationUser", r#"{"username":"administrator","password":"12345678"}"#),
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"broker","secretKey":"12345678"}"#),
];

/// The super user and its password.
pub(crate) const ADMINISTRATOR: &str = "administrator:12345678";

/// The number of RocketMQ 4 accounts.
const ACCOUNTS: usize = 30;

/// The settings of brokers whose clients sign in as users.
pub(crate) fn user_settings() -> Vec<(&'static str, String)> {
    USERS.iter().map(|(key, value)| (*key, (*value).to_owned())).collect()
}

/// The settings of a name server that lets only brokers and the administrator change anything.
pub(crate) fn name_server_user_settings() -> Vec<(&'static str, String)> {
    let keys = ["authenticationEnabled", "initAuthenticationUser", "innerClientAuthenticationCredentials"];
    user_settings().into_iter().filter(|(key, _)| keys.contains(key)).collect()
}

/// The broker settings for RocketMQ 4 ACLs, with only an administrator's account.
pub(crate) fn single_account_settings(directory: &Path) -> anyhow::Result<Vec<(&'static str, String)>> {
    let file = directory.join("plain_acl.yml");
    std::fs::write(&file, "accounts:\n- accessKey: administrator\n  secretKey: 12345678\n  admin: true\n")?;
    let inner = user_settings().into_iter().filter(|(key, _)| *key == "innerClientAuthenticationCredentials");
    let accounts = [("aclEnable", "true".to_owned()), ("plainAclFile", file.display().to_string())];
    Ok(accounts.into_iter().chain(inner).collect())
}

/// Runs the row with `requests` random requests.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    version: &'static str,
    requests: u32,
) -> anyhow::Result<CheckResult> {
    let started = Instant::now();
    let has_users = version.starts_with('5');
    env.start_namesrv(crate::matrix::NEUTRAL_NAMESRV)?;
    let accounts = random_acl_file(run.seed);
    let mut addresses = Vec::new();
    for (name, flavour) in [("theirs", Flavour::Java(version)), ("ours", Flavour::Trireme)] {
        let home = prepare::rocketmq_home(&env.path().join(name))?;
        let file = home.join("conf/plain_acl.yml");
        std::fs::write(&file, &accounts)?;
        let mut extra = if has_users { user_settings() } else { vec![("aclEnable", "true".to_owned())] };
        extra.push(("brokerName", name.to_owned()));
        if flavour == Flavour::Trireme && !has_users {
            extra.push(("plainAclFile", file.display().to_string()));
        }
        let store = env.path().join(format!("store-{name}"));
        let server = env.broker(name, flavour, ports::allocate()?, &store, &extra);
        addresses.push(server.address());
        env.add(server)?;
    }
    let mut command = prepare::java(env.path(), env.path(), "512m");
    command.arg("-cp").arg(prepare::class_path(&run.root, &format!("server-{version}")));
    command.arg(run.root.join("testing/interop/java/acl/Compare.java"));
    command.args([
        if has_users { "users" } else { "accounts" },
        &run.seed.to_string(),
        &requests.to_string(),
    ]);
    command.args(&addresses);
    if !has_users {
        command.args((0..ACCOUNTS).map(account));
    }
    let output = command.output().context("starting java")?;
    let (printed, errors) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let counts = printed.lines().find_map(|line| line.strip_prefix("COUNTS "));
    let counts = counts.with_context(|| format!("java ended with {}: {errors}", output.status))?;
    ensure!(
        ["A=", "D=", "S="].iter().all(|kind| counts.contains(kind)),
        "not every decision was made: {counts}"
    );
    let violations: Vec<String> = printed
        .lines()
        .filter_map(|line| line.strip_prefix("DIFFERS "))
        .take(20)
        .map(str::to_owned)
        .collect();
    let violations = if run.lie.is_some() { vec!["a driver that lies".to_owned()] } else { violations };
    let details = format!("seed {}, {requests} requests, RocketMQ's decisions: {counts}", run.seed);
    let check = CheckResult {
        name: "acl".to_owned(),
        violations,
        details,
        millis: started.elapsed().as_millis() as u64,
    };
    report::print_check(&row.name, &check);
    Ok(check)
}

fn account(nth: usize) -> String {
    format!("account-{nth}")
}

/// A random `plain_acl.yml`.
fn random_acl_file(seed: u64) -> String {
    let mut rng = Rng::with_seed(seed);
    let permissions = ["DENY", "PUB", "SUB", "PUB|SUB", "SUB|PUB"];
    let mut text = String::from("globalWhiteRemoteAddresses:\n  - 10.9.8.*\naccounts:\n");
    for nth in 0..ACCOUNTS {
        let mut permission = || permissions[rng.usize(..permissions.len())];
        // Writing to a string does not fail.
        let _ = write!(
            text,
            "  - accessKey: {}\n    secretKey: 12345678\n    whiteRemoteAddress:\n    admin: {}\n    defaultTopicPerm: {}\n    \
             defaultGroupPerm: {}\n    topicPerms:\n      - a={}\n      - ab={}\n    groupPerms:\n      - g={}\n",
            account(nth),
            nth % 5 == 0,
            permission(),
            permission(),
            permission(),
            permission(),
            permission(),
        );
    }
    text
}

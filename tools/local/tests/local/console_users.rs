//! The console in a browser, for brokers with users: its pages for them, its own credentials, and its sign-in.

use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::browser::Browser;
use crate::servers::TestServers;

pub const WITH_USERS: &str = r#"authenticationEnabled=true
authorizationEnabled=true
initAuthenticationUser={"username":"admin","password":"admin-secret"}
innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"broker-secret"}"#;
pub const AS_ADMIN: &str = "accessKey=admin\nsecretKey=admin-secret";

/// A script that POSTs to the API, and returns the status and the body.
pub fn post(path: &str, body: &Value) -> String {
    let headers = json!({"content-type": "application/json", "x-mqconsole": "1"});
    let options = json!({"method": "POST", "headers": headers, "body": body.to_string()});
    format!(
        "fetch('/api/{path}', {options}).then(async (response) => `${{response.status}} ${{await response.text()}}`)"
    )
}

pub fn submit(browser: &mut Browser) {
    browser.wait_for("document.querySelector('dialog [type=submit]').click() === undefined");
    browser.wait_for("!document.querySelector('dialog')");
}

/// Accepts the warnings that a dialog shows.
pub fn confirm(browser: &mut Browser) {
    browser.wait_for("document.querySelector('dialog [name=is_confirmed]').click() === undefined");
    submit(browser);
}

#[test]
fn a_generated_password_is_printed_unless_that_is_turned_off_and_a_command_shows_it() {
    let mut servers = TestServers::start();
    for (name, setting, is_printed) in
        [("default", "", true), ("quiet", "printGeneratedPassword=false", false)]
    {
        let file = format!("usersFile={}", servers.directory.path().join(name).display());
        servers.console(name, &format!("{file}\nmakeUsersFile=true\n{setting}"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
        command.arg0("mqconsole").args(["--printUsers", "--set", &file, "-n", &servers.name_server]);
        let users = String::from_utf8(command.output().unwrap().stdout).unwrap();
        let password = users.strip_prefix("admin=").and_then(|rest| rest.strip_suffix(",1\n")).unwrap();
        let log = servers.log(name);
        assert_eq!(log.contains(password), is_printed, "{log}");
        assert_eq!(log.contains("mqconsole --printUsers"), !is_printed, "{log}");
    }
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn users_and_permissions_change_at_every_broker_and_no_password_shows() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", WITH_USERS);
    servers.broker("broker-b", WITH_USERS);
    let base_url = servers.console("console", AS_ADMIN);
    let mut browser = Browser::start(servers.directory.path());

    browser.open(&format!("{base_url}/user/admin"));
    browser.wait_for_text("broker-a, broker-b");
    assert!(browser.read(&post("user/delete", &json!({"name": "admin"}))).contains("would lose its access"));
    for (path, change) in
        [("user/delete", json!({"name": "broker"})), ("user", json!({"name": "broker", "is_enabled": false}))]
    {
        let refusal = browser.read(&post(path, &change));
        assert!(
            refusal.starts_with("409 ") && refusal.contains("innerClientAuthenticationCredentials"),
            "{refusal}"
        );
    }
    browser.press("Users");
    browser.wait_for_text("used by the brokers");
    browser.press("New user");
    browser.fill("name", "<b>shop");
    browser.fill("password", "first-secret");
    submit(&mut browser);
    browser.press("<b>shop");
    browser.wait_for_text("broker-a, broker-b");
    for resource in ["Topic:orders", "Group:shop-*"] {
        browser.press("Add permission");
        browser.fill("resource", resource);
        browser.wait_for("document.querySelector('dialog [value=Sub]').checked = true");
        submit(&mut browser);
        browser.wait_for_text(resource);
    }
    browser.press("Change");
    browser.fill("source_ips", "10.0.0.0/8");
    submit(&mut browser);
    browser.wait_for_text("10.0.0.0/8");
    browser.press("Remove");
    submit(&mut browser);
    browser.wait_for("document.querySelector('tbody').rows.length === 1");
    browser.press("Edit");
    browser.fill("password", "second-secret");
    submit(&mut browser);

    // The new password works, and the user has no permission for the cluster.
    let shop_console = servers.console("of-shop", "accessKey=<b>shop\nsecretKey=second-secret");
    for page in ["users", "producers", "groups?kind=all"] {
        browser.open(&format!("{shop_console}/{page}"));
        browser.wait_for_text("broker-a, broker-b refused a request of this page. Permission denied");
    }

    browser.open(&format!("{base_url}/users"));
    browser.wait_for_text("Sub on Topic:orders");
    let listed = browser.read("fetch('/api/users').then((response) => response.text())");
    assert!(listed.contains("shop") && !listed.contains("secret"), "{listed}");
    let again = json!({"name": "<b>shop", "password": "third-secret", "is_only_password": true});
    assert!(browser.read(&post("user/create", &again)).contains("exists already"));
    // The other console signs as this user.
    let in_use = browser.read(&post("user/delete", &again));
    assert!(in_use.starts_with("409 ") && in_use.contains("is in use"), "{in_use}");
    browser.press("<b>shop");
    browser.press("Edit");
    browser.wait_for("document.querySelector('dialog [name=is_enabled]').click() === undefined");
    browser.press("Save");
    confirm(&mut browser);
    browser.press("Delete");
    browser.fill("repeat", "<b>shop");
    submit(&mut browser);
    browser.wait_for("document.title.startsWith('Users') && document.querySelector('tbody') && !document.querySelector('main').innerText.includes('shop')");

    servers.signal_and_wait("broker-b", Signal::KILL);
    let partial = browser.read(&post("user/create", &again));
    assert!(partial.contains("applied on broker-a, but not on broker-b"), "{partial}");
    // This console has never seen broker-b.
    browser.open(&format!("{}/users", servers.console("later", AS_ADMIN)));
    browser.wait_for_text("broker-b did not respond");
    let warning =
        "user <b>shop may be in use, because broker-b (it has no leader or master) could not be queried";
    let refused = browser.read(&post("user/delete", &again));
    assert!(refused.starts_with("409") && refused.contains(warning), "{refused}");
    let shown: Value = serde_json::from_str(&refused["409 ".len()..]).unwrap();
    let confirmed = json!({"name": "<b>shop", "confirmed": shown["warnings"]});
    for (path, change) in [("user", &again), ("user/delete", &confirmed)] {
        let partial = browser.read(&post(path, change));
        assert!(partial.contains("applied on broker-a, but not on broker-b"), "{partial}");
    }
    let log = servers.log("console");
    assert!(log.contains("user/create") && !log.contains("-secret"), "{log}");
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn every_page_names_missing_and_wrong_credentials() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", WITH_USERS);
    let mut browser = Browser::start(servers.directory.path());
    for (name, settings, named) in [
        ("none", "", "Missing credentials"),
        ("wrong", "accessKey=admin\nsecretKey=guess", "Wrong credentials"),
    ] {
        let base_url = servers.console(name, settings);
        for page in [
            "topics",
            "topic/t",
            "groups",
            "group/g",
            "consumers",
            "producers",
            "dead-letters",
            "users",
            "configuration",
        ] {
            browser.open("about:blank");
            browser.open(&format!("{base_url}/{page}"));
            browser.wait_for_text(named);
        }
        browser.open(&format!("{base_url}/"));
        browser.wait_for(&format!(
            "document.querySelector('.broker .state').innerText === '{}'",
            named.to_lowercase()
        ));
    }
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn guessing_is_limited_and_a_reader_stays_signed_in_and_changes_nothing() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "");
    let users = servers.directory.path().join("users.properties");
    std::fs::write(&users, "ann=right\n").unwrap();
    let base_url = servers.console("console", &format!("usersFile={}", users.display()));
    let mut browser = Browser::start(servers.directory.path());

    browser.open(&format!("{base_url}/users"));
    browser.wait_for("(document.querySelector('[name=name]').value = 'ann') && (document.querySelector('[name=password]').value = 'right')");
    browser.press("Sign in");
    browser.wait_for_text("Authentication is off on broker-a");
    assert!(!browser.read("document.body.innerText").contains("New user"));
    for name in ["ann", "no such user"] {
        let guess = post("sign-in", &json!({"name": name, "password": "guess"}));
        let responses = browser.read(&format!("Promise.all([...Array(12)].map(() => {guess})).then(String)"));
        assert!(responses.contains("429 ") && responses.contains("too many failed sign-ins"), "{responses}");
    }
    for path in ["user/create", "user", "user/delete", "permission", "permission/delete"] {
        let response = browser.read(&post(path, &json!({"name": "x", "password": "y"})));
        assert!(response.starts_with("403 "), "{path}: {response}");
    }
}

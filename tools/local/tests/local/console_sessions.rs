//! The console in a browser: open tabs follow changes to the users file, and the audit log records them.

use serde_json::json;

use crate::console_freshness::{AS_ADMIN, ConsoleFixture};
use crate::console_users::post;

fn sign_in(fixture: &mut ConsoleFixture) {
    fixture.open("topics");
    fixture.browser.wait_for("(document.querySelector('[name=name]').value = 'ann') && (document.querySelector('[name=password]').value = 'right')");
    fixture.browser.press("Sign in");
    fixture.browser.wait_for_text("orders");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn an_open_tab_follows_the_users_file_while_another_console_runs() {
    let mut fixture = ConsoleFixture::masters(&["broker-a"]).await;
    let users = fixture.servers.directory.path().join("users.properties");
    std::fs::write(&users, "ann=right\nbob=other\n").unwrap();
    let settings = format!("{AS_ADMIN}\nusersFile={}", users.display());
    fixture.console("first", &settings);
    fixture.open("");
    fixture.browser.press("中文");
    fixture.browser.press("English");
    sign_in(&mut fixture);
    let first = fixture.base_url.clone();
    fixture.console("second", &settings);
    sign_in(&mut fixture);
    fixture.base_url = first;
    fixture.assert_page_shows("topics", "Sign out ann");

    assert!(fixture.browser.read(&post("topic/delete", &json!({"name": "orders"}))).starts_with("403 "));
    std::fs::write(&users, "ann=right,l\n").unwrap();
    fixture.browser.wait_for_text("The console has refused its file of users");
    std::fs::write(&users, "ann=right,1\ncy=third\n").unwrap();
    fixture.browser.wait_for(
        "document.body.innerText.includes('New topic') && !document.body.innerText.includes('refused')",
    );
    fixture.browser.press("Sign out ann");
    fixture.browser.wait_for_text("Sign in");

    let log = fixture.servers.log("first");
    for (event, subject) in [
        ("request refused", "name=orders"),
        ("user removed", "bob"),
        ("user added", "cy"),
        ("user changed", "ann"),
        ("signed out", "ann"),
    ] {
        assert!(log.lines().any(|line| line.contains(event) && line.contains(subject)), "{event}: {log}");
    }
    fixture.finish();
}

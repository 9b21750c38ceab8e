//! The console in a browser, for brokers with users and TLS: it asks for confirmation before it revokes a password or
//! copies a resource to other brokers.

use admin::session::Session;
use protocol::body::{Body, UserInfo};
use protocol::header::UserRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use rustix::process::Signal;
use serde_json::json;
use trireme_client::{ClientTls, Credentials};

use crate::console_freshness::{ConsoleFixture, READ_WRITE};
use crate::console_users::{confirm, post, submit};

/// Two masters with the user `shop`, who has the password `first` and one permission.
async fn fixture_with_user() -> ConsoleFixture {
    let mut fixture = ConsoleFixture::masters(&["broker-a", "broker-b"]).await;
    fixture.assert_page_shows("users", "used by this console");
    let permission =
        json!({"user": "shop", "resource": "Cluster:*", "actions": ["Get"], "decision": "Allow"});
    for (path, change) in
        [("user/create", json!({"name": "shop", "password": "first"})), ("permission/create", permission)]
    {
        assert!(fixture.browser.read(&post(path, &change)).starts_with("200 "), "{path}");
    }
    fixture
}

async fn accepts_password(fixture: &ConsoleFixture, password: &str) -> bool {
    let session =
        Session::start(None, Some(ClientTls::trusting_everybody()), Some(Credentials::new("shop", password)));
    session
        .call(&fixture.address("broker-b").await, RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo))
        .await
        .is_ok()
}

fn untick(fixture: &mut ConsoleFixture, name: &str) {
    fixture
        .browser
        .wait_for(&format!("document.querySelector('dialog [name={name}]').click() === undefined"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_password_in_use_is_revoked_only_after_a_confirmation() {
    let mut fixture = fixture_with_user().await;
    assert!(accepts_password(&fixture, "first").await);
    for (password, field, warning) in [
        ("second", "keeps_former", "The password of user shop is in use"),
        ("", "is_enabled", "User shop is in use"),
    ] {
        fixture.assert_page_shows("user/shop", "ago, from 127.0.0.1:");
        fixture.browser.press("Edit");
        fixture.browser.fill("password", password);
        untick(&mut fixture, field);
        fixture.submit();
        fixture.assert_dialog_shows(warning);
        assert!(accepts_password(&fixture, "first").await);
    }

    fixture.open("user/shop");
    fixture.browser.press("Edit");
    fixture.browser.fill("password", "second");
    submit(&mut fixture.browser);
    fixture.browser.wait_for(
        "/current\\s+none[^]*former\\s+\\d+ s ago[^]*\\d{4}-\\d\\d-\\d\\d /.test(document.body.innerText)",
    );
    assert!(accepts_password(&fixture, "first").await && accepts_password(&fixture, "second").await);

    fixture.browser.press("中文");
    fixture.browser.press("停用");
    fixture.submit();
    fixture.assert_dialog_shows("用户 shop 的旧密码正在使用：127.0.0.1:");
    confirm(&mut fixture.browser);
    assert!(!accepts_password(&fixture, "first").await && accepts_password(&fixture, "second").await);
    fixture.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn removing_an_allow_says_that_its_user_is_active_and_removing_a_deny_needs_a_confirmation() {
    let mut fixture = fixture_with_user().await;
    fixture.assert_page_shows("user/shop", "Cluster:*");
    assert!(accepts_password(&fixture, "first").await);
    fixture.browser.press("Remove");
    fixture.assert_dialog_shows("User shop is active: 127.0.0.1:");
    submit(&mut fixture.browser);
    fixture.browser.wait_for_text("No permissions yet");

    let denial = json!({"user": "shop", "resource": "Topic:payroll", "actions": ["Pub"], "decision": "Deny"});
    assert!(fixture.browser.read(&post("permission/create", &denial)).starts_with("200 "));
    fixture.assert_page_shows("user/shop", "Topic:payroll");
    fixture.browser.press("Change");
    fixture.browser.fill("decision", "Allow");
    fixture.submit();
    fixture.assert_dialog_shows("would lose the rule Deny Pub on Topic:payroll");
    fixture.assert_page_shows("user/shop", "Topic:payroll");
    fixture.browser.press("中文");
    fixture.browser.press("移除");
    fixture.submit();
    fixture.assert_dialog_shows("用户 shop 将失去对 Topic:payroll 的规则 Deny Pub");
    confirm(&mut fixture.browser);
    fixture.browser.wait_for("!document.querySelector('main').innerText.includes('Topic:payroll')");
    fixture.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_creation_says_what_exists_already_and_completes_a_user_with_its_permissions() {
    let mut fixture = fixture_with_user().await;
    let header = UserRequestHeader { username: Some("shop".into()) };
    let user = UserInfo { username: "shop".to_owned(), ..UserInfo::default() };
    let deletion =
        RemotingCommand::request_with(RequestCode::AuthDeleteUser, &header).with_body(user.encode());
    fixture.session.call(&fixture.address("broker-b").await, deletion).await.unwrap();
    fixture.open("user/shop");
    fixture.browser.press("Create where missing");
    fixture.browser.fill("password", "wrong");
    fixture.submit();
    fixture.assert_dialog_shows("it has another password on broker-a");
    fixture.browser.fill("password", "first");
    submit(&mut fixture.browser);
    assert!(accepts_password(&fixture, "first").await);

    fixture.put_topic("broker-b", "payroll", 8, READ_WRITE).await;
    fixture.assert_page_shows("topic/payroll", "Queues per broker");
    fixture.servers.signal_and_wait("broker-b", Signal::TERM);
    fixture.assert_page_shows("topics", "broker-b did not respond");
    fixture.browser.press("New topic");
    fixture.browser.fill("name", "payroll");
    fixture.submit();
    fixture.assert_dialog_shows("payroll exists already");
    assert!(fixture.session.route("payroll").await.is_err());
    fixture.finish();
}

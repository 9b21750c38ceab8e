//! The console in a browser, for brokers with users and TLS: it asks before it ends a password or spreads a resource.

use admin::session::Session;
use client::{ClientTls, Credentials};
use protocol::body::{Body, UserInfo};
use protocol::header::UserRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use rustix::process::Signal;
use serde_json::json;

use crate::console_freshness::{READ_WRITE, Site};
use crate::console_users::{confirm, post, submit};

/// Two masters with the user `shop`, who has the password `first` and one permission.
async fn with_shop() -> Site {
    let mut site = Site::masters(&["broker-a", "broker-b"]).await;
    site.shows("users", "used by this console");
    let permission =
        json!({"user": "shop", "resource": "Cluster:*", "actions": ["Get"], "decision": "Allow"});
    for (path, change) in
        [("user/create", json!({"name": "shop", "password": "first"})), ("permission/create", permission)]
    {
        assert!(site.browser.read(&post(path, &change)).starts_with("200 "), "{path}");
    }
    site
}

async fn admits(site: &Site, password: &str) -> bool {
    let session =
        Session::start(None, Some(ClientTls::trusting_everybody()), Some(Credentials::new("shop", password)));
    session
        .ask(&site.address("broker-b").await, RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo))
        .await
        .is_ok()
}

fn untick(site: &mut Site, name: &str) {
    site.browser.wait_for(&format!("document.querySelector('dialog [name={name}]').click() === undefined"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_password_in_use_ends_only_after_a_question() {
    let mut site = with_shop().await;
    assert!(admits(&site, "first").await);
    for (password, field, warning) in [
        ("second", "keeps_former", "The password of user shop is in use"),
        ("", "is_enabled", "User shop is in use"),
    ] {
        site.shows("user/shop", "ago, from 127.0.0.1:");
        site.browser.press("Edit");
        site.browser.fill("password", password);
        untick(&mut site, field);
        site.submit();
        site.dialog_says(warning);
        assert!(admits(&site, "first").await);
    }

    site.open("user/shop");
    site.browser.press("Edit");
    site.browser.fill("password", "second");
    submit(&mut site.browser);
    site.browser.wait_for(
        "/current\\s+none[^]*former\\s+\\d+ s ago[^]*\\d{4}-\\d\\d-\\d\\d /.test(document.body.innerText)",
    );
    assert!(admits(&site, "first").await && admits(&site, "second").await);

    site.browser.press("中文");
    site.browser.press("停用");
    site.submit();
    site.dialog_says("用户 shop 的旧密码正在使用：127.0.0.1:");
    confirm(&mut site.browser);
    assert!(!admits(&site, "first").await && admits(&site, "second").await);
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn removing_an_allow_says_that_its_user_is_active_and_removing_a_deny_needs_a_confirmation() {
    let mut site = with_shop().await;
    site.shows("user/shop", "Cluster:*");
    assert!(admits(&site, "first").await);
    site.browser.press("Remove");
    site.dialog_says("User shop is active: 127.0.0.1:");
    submit(&mut site.browser);
    site.browser.wait_for_text("No permissions yet");

    let denial = json!({"user": "shop", "resource": "Topic:payroll", "actions": ["Pub"], "decision": "Deny"});
    assert!(site.browser.read(&post("permission/create", &denial)).starts_with("200 "));
    site.shows("user/shop", "Topic:payroll");
    site.browser.press("Change");
    site.browser.fill("decision", "Allow");
    site.submit();
    site.dialog_says("would lose the rule Deny Pub on Topic:payroll");
    site.shows("user/shop", "Topic:payroll");
    site.browser.press("中文");
    site.browser.press("移除");
    site.submit();
    site.dialog_says("用户 shop 将失去对 Topic:payroll 的规则 Deny Pub");
    confirm(&mut site.browser);
    site.browser.wait_for("!document.querySelector('main').innerText.includes('Topic:payroll')");
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_creation_says_what_exists_already_and_completes_a_user_with_its_permissions() {
    let mut site = with_shop().await;
    let header = UserRequestHeader { username: Some("shop".into()) };
    let user = UserInfo { username: "shop".to_owned(), ..UserInfo::default() };
    let deletion =
        RemotingCommand::request_with(RequestCode::AuthDeleteUser, &header).with_body(user.encode());
    site.session.ask(&site.address("broker-b").await, deletion).await.unwrap();
    site.open("user/shop");
    site.browser.press("Create where missing");
    site.browser.fill("password", "wrong");
    site.submit();
    site.dialog_says("it has another password on broker-a");
    site.browser.fill("password", "first");
    submit(&mut site.browser);
    assert!(admits(&site, "first").await);

    site.put_topic("broker-b", "payroll", 8, READ_WRITE).await;
    site.shows("topic/payroll", "Queues per broker");
    site.servers.end("broker-b", Signal::TERM);
    site.shows("topics", "broker-b did not respond");
    site.browser.press("New topic");
    site.browser.fill("name", "payroll");
    site.submit();
    site.dialog_says("payroll exists already");
    assert!(site.session.route("payroll").await.is_err());
    site.finish();
}

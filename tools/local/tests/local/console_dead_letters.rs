//! The console in a browser: a resend of dead letters says what it will do, can be cancelled, and sends nothing twice.

use admin::dead_letters::DeadLetterQueue;
use admin::offsets;
use protocol::body::MessageQueue;

use crate::console_freshness::{AS_ADMIN, ConsoleFixture, numbered};
use crate::console_messages::ROWS;

/// Presses "Cancel" while the first request of a resend is in flight.
const CANCEL_AT_FIRST_REQUEST: &str = "(window.plain = fetch, window.fetch = (url, options) => { \
    if (url.endsWith('send-again')) { window.fetch = plain; window.shown = document.querySelector('.working').innerText; \
    document.querySelector('dialog .actions button').click(); } return plain(url, options); })";
/// Resends all, as the dialog does, and continues after a rejection.
const RESEND_IN_BACKGROUND: &str = "(async () => { const headers = {'content-type': 'application/json', 'x-mqconsole': '1'}; \
    for (let next; next !== null;) { const body = JSON.stringify({group: 'billing', next}); \
    ({next} = await (await fetch('/api/dead-letters/send-again', {method: 'POST', headers, body})).json()); } return 'done'; })()";

/// The number of copies in the retry topic.
async fn copies(fixture: &ConsoleFixture) -> i64 {
    let queue = MessageQueue::new("%RETRY%billing", "broker-a", 0);
    offsets::max(&fixture.session, &fixture.address("broker-a").await, &queue).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_resend_stops_when_it_is_cancelled_and_overlapping_ones_send_nothing_twice() {
    let mut fixture = ConsoleFixture::masters(&["broker-a"]).await;
    let _member = fixture.join("broker-a", "*").await;
    fixture.store("broker-a", "%DLQ%billing", numbered(0..300)).await;
    fixture.open("dead-letters/billing");
    fixture.browser.press("Resend all");
    fixture.assert_dialog_shows("This redelivers 300 dead letters to billing only.");

    let address = fixture.address("broker-a").await;
    let mut other_tool =
        DeadLetterQueue::fetch_all(&fixture.session, &address, "billing").await.unwrap().remove(0);
    other_tool.lock(&fixture.session).await.unwrap();
    fixture.submit();
    fixture.assert_dialog_shows(
        "another console or mqadmin is resending the dead letters of group billing on broker-a",
    );
    assert_eq!(copies(&fixture).await, 0);
    other_tool.unlock(&fixture.session).await;

    fixture.browser.wait_for(CANCEL_AT_FIRST_REQUEST);
    fixture.submit();
    fixture.browser.wait_for_text("Cancelled.");
    assert_eq!(fixture.browser.read("window.shown"), "0 of 300");
    let sent = copies(&fixture).await;
    assert!((1..300).contains(&sent), "{sent}");
    fixture.browser.press("Resend all");
    fixture.assert_dialog_shows(&format!("This redelivers {} dead letter", 300 - sent));

    fixture.console("second", AS_ADMIN);
    fixture.assert_page_shows("dead-letters/billing", "Resend all");
    let both = format!("Promise.all([{RESEND_IN_BACKGROUND}, {RESEND_IN_BACKGROUND}]).then(String)");
    assert_eq!(fixture.browser.read(&both), "done,done");
    fixture.assert_page_shows("dead-letters/billing", "No open dead letters.");
    assert_eq!(copies(&fixture).await, 300);
    fixture.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn selected_dead_letters_are_resent_and_a_dismissal_says_its_number_first() {
    let mut fixture = ConsoleFixture::masters(&["broker-a"]).await;
    let _member = fixture.join("broker-a", "*").await;
    fixture.store("broker-a", "%DLQ%billing", numbered(0..70)).await;
    fixture.open("dead-letters/billing");
    for row in [1, 2] {
        fixture
            .browser
            .wait_for(&format!("document.querySelectorAll('.act input')[{row}].click() === undefined"));
    }
    fixture.browser.press("Resend 2 selected");
    fixture.submit();
    fixture.browser.wait_for_text("2 messages resent.");
    assert_eq!(copies(&fixture).await, 2);
    fixture.open("dead-letters");
    fixture.browser.wait_for(
        "String([...document.querySelectorAll('td.number')].map((cell) => cell.innerText)) === '70,68'",
    );

    // The two resent dead letters are closed together with the older one.
    fixture.browser.press("billing");
    fixture.browser.press("Dismiss");
    fixture.assert_dialog_shows("This closes 1 dead letter:");
    fixture.submit();
    fixture.browser.wait_for("document.querySelector('td.preview').innerText === 'order 3.'");

    fixture.browser.wait_for("(document.querySelector('.pager button + button').focus(), scrollY > 0)");
    fixture.browser.press("Next");
    fixture
        .browser
        .wait_for(&format!("{ROWS} === 3 && scrollY === 0 && document.activeElement.innerText === 'Next'"));
    fixture.browser.press("Dismiss");
    fixture.assert_dialog_shows("This closes 65 dead letters:");
    fixture.submit();
    fixture.browser.wait_for_text("65 dead letters dismissed.");
    fixture.finish();
}

//! The console in a browser: a resend of dead letters says what it will do, can be cancelled, and sends nothing twice.

use admin::dead_letters::DeadLetters;
use admin::offsets;
use protocol::body::MessageQueue;

use crate::console_freshness::{AS_ADMIN, Site, numbered};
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
async fn copies(site: &Site) -> i64 {
    let queue = MessageQueue::new("%RETRY%billing", "broker-a", 0);
    offsets::max(&site.session, &site.address("broker-a").await, &queue).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn a_resend_stops_when_it_is_cancelled_and_overlapping_ones_send_nothing_twice() {
    let mut site = Site::masters(&["broker-a"]).await;
    let _member = site.join("broker-a", "*").await;
    site.store("broker-a", "%DLQ%billing", numbered(0..300)).await;
    site.open("dead-letters/billing");
    site.browser.press("Resend all");
    site.dialog_says("This redelivers 300 dead letters to billing only.");

    let address = site.address("broker-a").await;
    let mut other_tool = DeadLetters::at(&site.session, &address, "billing").await.unwrap().remove(0);
    other_tool.lock(&site.session).await.unwrap();
    site.submit();
    site.dialog_says("another console or mqadmin is resending the dead letters of group billing on broker-a");
    assert_eq!(copies(&site).await, 0);
    other_tool.unlock(&site.session).await;

    site.browser.wait_for(CANCEL_AT_FIRST_REQUEST);
    site.submit();
    site.browser.wait_for_text("Cancelled.");
    assert_eq!(site.browser.read("window.shown"), "0 of 300");
    let sent = copies(&site).await;
    assert!((1..300).contains(&sent), "{sent}");
    site.browser.press("Resend all");
    site.dialog_says(&format!("This redelivers {} dead letter", 300 - sent));

    site.console("second", AS_ADMIN);
    site.shows("dead-letters/billing", "Resend all");
    let both = format!("Promise.all([{RESEND_IN_BACKGROUND}, {RESEND_IN_BACKGROUND}]).then(String)");
    assert_eq!(site.browser.read(&both), "done,done");
    site.shows("dead-letters/billing", "No open dead letters.");
    assert_eq!(copies(&site).await, 300);
    site.finish();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs chromium; .ci/nightly console runs it"]
async fn selected_dead_letters_are_resent_and_a_dismissal_says_its_number_first() {
    let mut site = Site::masters(&["broker-a"]).await;
    let _member = site.join("broker-a", "*").await;
    site.store("broker-a", "%DLQ%billing", numbered(0..70)).await;
    site.open("dead-letters/billing");
    for row in [1, 2] {
        site.browser
            .wait_for(&format!("document.querySelectorAll('.act input')[{row}].click() === undefined"));
    }
    site.browser.press("Resend 2 selected");
    site.submit();
    site.browser.wait_for_text("2 messages resent.");
    assert_eq!(copies(&site).await, 2);
    site.open("dead-letters");
    site.browser.wait_for(
        "String([...document.querySelectorAll('td.number')].map((cell) => cell.innerText)) === '70,68'",
    );

    // The two that were resent close together with the older one.
    site.browser.press("billing");
    site.browser.press("Dismiss");
    site.dialog_says("This closes 1 dead letter:");
    site.submit();
    site.browser.wait_for("document.querySelector('td.preview').innerText === 'order 3.'");

    site.browser.wait_for("(document.querySelector('.pager button + button').focus(), scrollY > 0)");
    site.browser.press("Next");
    site.browser
        .wait_for(&format!("{ROWS} === 3 && scrollY === 0 && document.activeElement.innerText === 'Next'"));
    site.browser.press("Dismiss");
    site.dialog_says("This closes 65 dead letters:");
    site.submit();
    site.browser.wait_for_text("65 dead letters dismissed.");
    site.finish();
}

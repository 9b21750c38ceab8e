//! What the consumers of a site have got, and what a scenario expects of that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Site, pass};

/// How long a scenario waits for a message. The longest stated wait of a consumer is about two minutes.
const WAIT_MAX: Duration = Duration::from_secs(150);
/// For so many seconds after the expected messages, no other may arrive.
const QUIET: u64 = 2;

/// Clones share it.
#[derive(Clone, Default)]
pub(super) struct Inbox {
    /// In their order.
    deliveries: Arc<Mutex<Vec<Delivery>>>,
    /// Why acknowledgements have failed. Their messages would come again only after the expectation.
    failures: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone)]
pub struct Delivery {
    group: &'static str,
    pub body: String,
    pub at: Instant,
    /// Whether an expectation has covered it.
    is_checked: bool,
}

impl Inbox {
    /// Notes a delivery. Returns how often the group has got this message before.
    pub(super) fn note(&self, group: &'static str, body: &str) -> usize {
        let mut all = self.deliveries.lock();
        // Only a scenario with few messages lets them fail.
        let earlier = all.iter().rev().take(100).filter(|one| one.group == group && one.body == body).count();
        all.push(Delivery { group, body: body.to_owned(), at: Instant::now(), is_checked: false });
        earlier
    }

    /// Notes the outcome of an acknowledgement, or of the request for a retry.
    pub(super) fn note_answer(&self, outcome: Result<(), String>) {
        self.failures.lock().extend(outcome.err());
    }

    fn bodies(&self, group: &str, is_checked: bool) -> Vec<String> {
        let all = self.deliveries.lock();
        let of_group = all.iter().filter(|one| one.group == group && one.is_checked == is_checked);
        of_group.map(|one| one.body.clone()).collect()
    }

    /// Waits until the new deliveries are complete, or until the time is over. Returns them.
    async fn take_when(&self, group: &str, is_complete: impl Fn(Vec<String>) -> bool) -> Vec<Delivery> {
        let deadline = Instant::now() + WAIT_MAX;
        while !is_complete(self.bodies(group, false)) && Instant::now() < deadline {
            sleep(Duration::from_millis(500)).await;
        }
        pass(QUIET).await;
        assert_eq!(*self.failures.lock(), [""; 0], "acknowledgements have failed");
        let mut all = self.deliveries.lock();
        let new = all.iter_mut().filter(|one| one.group == group && !one.is_checked);
        new.map(|one| {
            one.is_checked = true;
            one.clone()
        })
        .collect()
    }
}

impl Site {
    /// Checks that a consumer group gets exactly these messages, in any order, after those of the last expectation.
    pub async fn expect(&self, group: &str, bodies: &str) -> Vec<Delivery> {
        let mut expected = Vec::from_iter(bodies.split_whitespace());
        let got = self.inbox.take_when(group, |new| new.len() >= expected.len()).await;
        let mut bodies = Vec::from_iter(got.iter().map(|one| one.body.as_str()));
        bodies.sort_unstable();
        expected.sort_unstable();
        assert_eq!(bodies, expected, "{group} got the left in {:?}", self.cell);
        got
    }

    /// Checks that a consumer group gets exactly so many messages, and returns their bodies.
    pub async fn expect_any(&self, group: &str, count: usize) -> Vec<String> {
        let got = self.inbox.take_when(group, |new| new.len() >= count).await;
        let bodies = Vec::from_iter(got.into_iter().map(|one| one.body));
        assert_eq!(bodies.len(), count, "{group} got {bodies:?} in {:?}", self.cell);
        bodies
    }

    /// Checks that a consumer group gets exactly these messages, in this order.
    pub async fn expect_in_order(&self, group: &str, bodies: &str) -> Vec<Delivery> {
        let got = self.expect(group, bodies).await;
        assert_eq!(
            Vec::from_iter(got.iter().map(|one| one.body.as_str())).join(" "),
            bodies,
            "{:?}",
            self.cell
        );
        got
    }

    /// Checks that a consumer group gets these messages, and no other new one. For events after which the manual allows duplicates.
    pub async fn expect_with_duplicates(&self, group: &str, bodies: &str) -> Vec<Delivery> {
        let expected = BTreeSet::from_iter(bodies.split_whitespace().map(str::to_owned));
        let earlier = self.inbox.bodies(group, true);
        let got = self.inbox.take_when(group, |new| expected.is_subset(&BTreeSet::from_iter(new))).await;
        let is_new = |body: &String| expected.contains(body) || !earlier.contains(body);
        let new = BTreeSet::from_iter(got.iter().map(|one| one.body.clone()).filter(is_new));
        assert_eq!(new, expected, "{group} got the left in {:?}", self.cell);
        got
    }

    /// Checks that a consumer group gets nothing in this many seconds.
    pub async fn expect_nothing_for(&self, group: &str, seconds: u64) {
        pass(seconds.saturating_sub(QUIET)).await;
        self.expect(group, "").await;
    }
}

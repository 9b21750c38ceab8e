//! After an outage, learns which consumer groups have started on the other broker names meanwhile, and starts them here. Every start of a
//! master and every change of leaders ends an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::join_all;
use protocol::body::ConsumerOffsetSerializeWrapper;
use protocol::{RemotingCommand, RequestCode};

use super::beginnings::Beginnings;
use super::other_names::Failure;
use crate::consumer_offset::{Outage, StartChange};
use crate::log::Leadership;

/// The pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A name that stays registered for this long without a response is running but unreachable, as behind NAT. Name servers drop a dead
/// broker after two minutes.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_mins(3);
/// A name that has been down for this long counts as retired. It is the default retention time.
const ABSENT_MS_MAX: i64 = 72 * 3_600_000;
/// For so many groups at a time, the other names are requested when the group started.
const ROUNDS_MAX: usize = 256;

/// The progress of one catch-up.
#[derive(Default)]
struct Progress {
    /// The names that need no further request.
    finished: BTreeSet<String>,
    /// The registered names that do not respond, each with the time of the first failure.
    failing_since: BTreeMap<String, Instant>,
}

/// Catches up whenever this broker starts to lead.
pub(super) async fn run(beginnings: Arc<Beginnings>) {
    let mut leadership = beginnings.topics.log.leadership();
    loop {
        let leads = matches!(*leadership.borrow_and_update(), Leadership::Leads { .. });
        let changed = tokio::select! {
            biased;
            changed = leadership.changed() => changed,
            () = catch_up(&beginnings), if leads => leadership.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn catch_up(beginnings: &Beginnings) {
    let topics = &beginnings.topics;
    let Some(outage) = topics.offsets.outage() else { return };
    // Once this name is in the routes again, the others tell it of each new group.
    topics.registration.register().await;
    let mut progress = Progress::default();
    loop {
        let is_complete = attempt(beginnings, outage, &mut progress).await;
        // An unfinished catch-up must outlast a restart: the next outage ends later, and groups would skip what lies between.
        let pending = (!is_complete).then_some(outage);
        let is_persisted = topics.offsets.persisted_outage() == pending
            || beginnings.persist(vec![StartChange::Outage(pending)]).await.is_ok();
        if is_complete && is_persisted {
            return topics.offsets.finish_catch_up();
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Fetches the groups of the remaining names of this cluster. Returns whether no name remains.
async fn attempt(beginnings: &Beginnings, outage: Outage, progress: &mut Progress) -> bool {
    let Some(mut names) = beginnings.others.of_cluster().await else { return false };
    names.running.retain(|name, _| !progress.finished.contains(name));
    progress.failing_since.retain(|name, _| names.running.contains_key(name));
    let fetches =
        names.running.iter().map(|(name, address)| fetch(beginnings, name, address, outage.position));
    let results = join_all(Vec::from_iter(fetches)).await;
    let now = beginnings.topics.runtime.now();
    for (name, result) in names.running.keys().zip(results) {
        let failing_since = *progress.failing_since.entry(name.clone()).or_insert(now);
        if !matches!(result, Err(Failure::Unavailable)) || now >= failing_since + UNREACHABLE_TIMEOUT {
            progress.finished.insert(name.clone());
        }
    }
    // No group has started on a name that was already down before the outage. A clock that was set back says nothing about that.
    let since_outage_ms = beginnings.topics.store.unix_ms().saturating_sub(outage.last_message_ms);
    names.absent.retain(|_, absent_ms| since_outage_ms < 0 || *absent_ms <= since_outage_ms);
    names.absent.retain(|_, absent_ms| *absent_ms < ABSENT_MS_MAX);
    names.running.keys().chain(names.absent.keys()).all(|name| progress.finished.contains(name))
}

/// Starts the groups that have offsets on another name, and none here.
async fn fetch(beginnings: &Beginnings, name: &str, address: &str, position: u64) -> Result<(), Failure> {
    let request = RemotingCommand::request(RequestCode::GetAllConsumerOffset);
    let offsets: ConsumerOffsetSerializeWrapper = beginnings.others.body_of(address, request).await?;
    let pairs = offsets.offset_table.keys().filter_map(|key| key.split_once('@'));
    let missed = Vec::from_iter(pairs.filter(|(topic, group)| beginnings.has_missed(group, topic)));
    let Some((topic, group)) = missed.first() else { return Ok(()) };
    tracing::warn!(
        broker = name,
        count = missed.len(),
        group,
        topic,
        "consumer groups have started on another broker name while this one was down or unreachable; they get its messages since then"
    );
    let mut starts = Vec::new();
    for (topic, group) in missed {
        starts.push(beginnings.missed_start(group, topic, position));
    }
    let starts = futures_util::stream::iter(starts).buffered(ROUNDS_MAX).collect().await;
    beginnings.persist(starts).await.map_err(|_| Failure::Unavailable)
}

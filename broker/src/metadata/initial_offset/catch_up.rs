//! Starts the consumer groups here that started on other broker names while this one had no leader. Every start of a master
//! and every leader change counts as the end of such an outage. To *start* a group is to record the log position from which it
//! must get a topic's messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::join_all;
use protocol::body::ConsumerOffsetSerializeWrapper;
use protocol::{RemotingCommand, RequestCode};

use super::initial_offsets::InitialOffsets;
use super::peer_brokers::PeerError;
use crate::log::Leadership;
use crate::metadata::consumer_offset::{Outage, StartChange};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A broker that stays registered this long without responding is running but unreachable, as behind NAT. Name servers
/// drop a dead broker after two minutes.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_mins(3);
/// A broker name that has been down for this long counts as removed. It is the default retention time.
const ABSENT_MS_MAX: i64 = 72 * 3_600_000;
/// How many groups' start times are queried concurrently.
const ROUND_CONCURRENCY: usize = 256;

#[derive(Default)]
struct CatchUpProgress {
    /// The broker names that need no further request.
    finished: BTreeSet<String>,
    /// The registered broker names that do not respond, each with the time of the first failure.
    failing_since: BTreeMap<String, Instant>,
}

/// Catches up whenever this broker starts to lead.
pub(super) async fn run(initial_offsets: Arc<InitialOffsets>) {
    let mut leadership = initial_offsets.topics.log.leadership();
    loop {
        let is_leader = matches!(*leadership.borrow_and_update(), Leadership::Leader { .. });
        let changed = tokio::select! {
            biased;
            changed = leadership.changed() => changed,
            () = catch_up_after_outage(&initial_offsets), if is_leader => leadership.changed().await,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn catch_up_after_outage(initial_offsets: &InitialOffsets) {
    let topics = &initial_offsets.topics;
    let Some(outage) = topics.offsets.outage() else { return };
    // Once this broker is in the routes again, its peers announce each new group to it.
    topics.registration.register().await;
    let mut progress = CatchUpProgress::default();
    loop {
        let is_complete = try_catch_up(initial_offsets, outage, &mut progress).await;
        // Persist an unfinished catch-up: after a restart the outage would end later, and groups would skip the
        // messages in between.
        let pending = (!is_complete).then_some(outage);
        let is_persisted = topics.offsets.persisted_outage() == pending
            || initial_offsets.persist(vec![StartChange::Outage(pending)]).await.is_ok();
        if is_complete && is_persisted {
            return topics.offsets.finish_outage_catch_up();
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Fetches the consumer groups of the cluster's remaining broker names. Returns whether none remains.
async fn try_catch_up(
    initial_offsets: &InitialOffsets,
    outage: Outage,
    progress: &mut CatchUpProgress,
) -> bool {
    let Some(mut names) = initial_offsets.peers.cluster_brokers().await else { return false };
    names.running.retain(|name, _| !progress.finished.contains(name));
    progress.failing_since.retain(|name, _| names.running.contains_key(name));
    let fetches = names
        .running
        .iter()
        .map(|(name, address)| start_missed_groups(initial_offsets, name, address, outage.position));
    let results = join_all(Vec::from_iter(fetches)).await;
    let now = initial_offsets.topics.runtime.now();
    for (name, result) in names.running.keys().zip(results) {
        let failing_since = *progress.failing_since.entry(name.clone()).or_insert(now);
        if !matches!(result, Err(PeerError::Unavailable)) || now >= failing_since + UNREACHABLE_TIMEOUT {
            progress.finished.insert(name.clone());
        }
    }
    // No group can have started on a broker that was already down before the outage. After a clock rollback, that
    // cannot be determined.
    let since_outage_ms = initial_offsets.topics.store.unix_ms().saturating_sub(outage.last_message_ms);
    names.absent.retain(|_, absent_ms| since_outage_ms < 0 || *absent_ms <= since_outage_ms);
    names.absent.retain(|_, absent_ms| *absent_ms < ABSENT_MS_MAX);
    names.running.keys().chain(names.absent.keys()).all(|name| progress.finished.contains(name))
}

/// Starts the groups that have offsets on another broker name, and none here.
async fn start_missed_groups(
    initial_offsets: &InitialOffsets,
    name: &str,
    address: &str,
    position: u64,
) -> Result<(), PeerError> {
    let request = RemotingCommand::request(RequestCode::GetAllConsumerOffset);
    let offsets: ConsumerOffsetSerializeWrapper = initial_offsets.peers.fetch_body(address, request).await?;
    let pairs = offsets.offset_table.keys().filter_map(|key| key.split_once('@'));
    let missed =
        Vec::from_iter(pairs.filter(|(topic, group)| initial_offsets.has_missed_start(group, topic)));
    let Some((topic, group)) = missed.first() else { return Ok(()) };
    tracing::warn!(
        broker = name,
        count = missed.len(),
        group,
        topic,
        "consumer groups have started on another broker name while this one was down or unreachable; they get the messages stored here since then"
    );
    let mut starts = Vec::new();
    for (topic, group) in missed {
        starts.push(initial_offsets.missed_start(group, topic, position));
    }
    let starts = futures_util::stream::iter(starts).buffered(ROUND_CONCURRENCY).collect().await;
    initial_offsets.persist(starts).await.map_err(|_| PeerError::Unavailable)
}

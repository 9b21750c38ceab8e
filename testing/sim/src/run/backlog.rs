//! A consumer group that is away for a long weekend, on brokers with the default retention.
//!
//! Its unread messages have expired before the faults begin. The rule: it skips none of them, unless a disk has needed the space of
//! their segment to take its next ones. What it has read is deleted.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use disk::{Disk, OpenHow, Space};
use parking_lot::Mutex;
use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::{RemotingCommand, RequestCode, light};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use workloads::Dice;
use workloads::history::Ended;
use workloads::view::{ClusterView, Probe, topic_request};
use workloads::workload::Wire;

use super::aging;
use crate::world::{Cluster, Group, Machine, SEGMENT_BYTES};

const TOPIC: &str = "Backlog";
const GROUP: &str = "Away";
/// With lite topics, the unread message is in one that its group has yet to subscribe.
const MAIL: &str = "Mailboxes";
const MAILBOX: &str = "device";
const DEVICES: &str = "Devices";
/// How many of a hundred runs return from the weekend to disks that another program fills, how large those are, and for how long.
const NEIGHBOUR_PERCENT: u64 = 50;
const SHARED_BYTES: u64 = 2 << 30;
const NEIGHBOUR_STAYS: Duration = Duration::from_secs(10);
/// The unread message is in the second segment.
const UNREAD_SEGMENT: u64 = SEGMENT_BYTES;
const WEEKEND: Duration = Duration::from_secs(80 * 3_600);
const BODY_BYTES: usize = 200;
const RETRY: Duration = Duration::from_millis(200);
/// The disks are sampled more often than retention can measure them twice.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);

/// The consumer group.
pub(super) struct Backlog {
    view: Arc<ClusterView>,
    /// The offset of its first unread message.
    offset: u64,
    has_mailbox: bool,
    /// Whether a disk has needed the space of the unread message's segment.
    was_needed: Arc<AtomicBool>,
    _sampling: JoinSet<()>,
}

impl Backlog {
    /// Fills one segment that the group has read and one that it has not, and lets the weekend pass.
    pub(super) async fn begin(
        cluster: &Arc<Mutex<Cluster>>,
        view: &ClusterView,
        has_mailbox: bool,
        mut dice: Dice,
    ) -> Self {
        let view = Arc::new(ClusterView { topic: TOPIC.to_owned(), ..view.clone() });
        let wire = Wire::new(Arc::clone(&view));
        until_done(async || wire.set_topic(0, TOPIC, 1).await).await;
        until_done(async || wire.make_group(0, GROUP).await).await;
        until_done(async || wire.send_with(0, 0, 1, BODY_BYTES, "").await).await;
        aging::fill_segment(&wire, &mut dice).await;
        let (_, offset) = queue_ends(&view, 0).await;
        until_done(async || wire.commit(0, GROUP, 0, offset).await).await;
        if has_mailbox {
            send_to_mailbox(&wire).await;
        } else {
            until_done(async || wire.send_with(0, 0, 2, BODY_BYTES, "").await).await;
        }
        aging::fill_segment(&wire, &mut dice).await;
        aging::skip(cluster, &view, WEEKEND).await;
        let was_needed = Arc::default();
        let mut sampling = JoinSet::new();
        sampling.spawn(sample_disks(Arc::clone(cluster), Arc::clone(&was_needed)));
        if dice.chance(NEIGHBOUR_PERCENT) {
            share_disks(cluster, dice.between(76, 84)).await;
        }
        Self { view, offset, has_mailbox, was_needed, _sampling: sampling }
    }

    /// The group returns, and reads everything. The error is a finding.
    pub(super) async fn finish(self, cluster: &Mutex<Cluster>, within: Duration) -> Result<(), String> {
        let wire = Wire::new(Arc::clone(&self.view));
        aging::check_deleted(cluster, 0, within).await?;
        let consume = async {
            if self.has_mailbox {
                let min = first_in_mailbox(&self.view).await;
                until_done(async || wire.delete_group(0, DEVICES).await).await;
                return (0, min);
            }
            let (min, max) = queue_ends(&self.view, self.offset).await;
            until_done(async || wire.commit(0, GROUP, 0, max).await).await;
            (self.offset, min)
        };
        let (offset, min) =
            timeout(within, consume).await.map_err(|_| "backlog: the group is not served".to_owned())?;
        if min > offset && !self.was_needed.load(Relaxed) {
            return Err(format!(
                "backlog: the group skips from offset {offset} to {min}, although no disk needed that space"
            ));
        }
        aging::check_deleted(cluster, UNREAD_SEGMENT, within).await
    }
}

async fn send_to_mailbox(wire: &Wire) {
    let parent = topic_request(MAIL, 1).with_ext("attributes", "+message.type=LITE");
    let mut group = SubscriptionGroupConfig::new(DEVICES);
    group.attributes = [("+lite.bind.topic".to_owned(), MAIL.to_owned())].into_iter().collect();
    let group =
        RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup).with_body(group.encode());
    for request in [parent, group] {
        until_done(async || wire.ask(0, request.clone()).await).await;
    }
    let property = format!("__LITE_TOPIC\u{1}{MAILBOX}\u{2}");
    until_done(async || wire.send_to(0, MAIL, 0, 2, BODY_BYTES, &property).await).await;
}

/// The first offset that the mailbox still has.
async fn first_in_mailbox(view: &Arc<ClusterView>) -> u64 {
    let probe = Probe::new(Arc::clone(view));
    let request = RemotingCommand::request(RequestCode::GetMinOffset)
        .with_ext("topic", &light::queue_of(MAIL, MAILBOX))
        .with_ext("queueId", "0");
    loop {
        let answer = probe.ask(view.broker(0), request.clone()).await;
        if let Some(min) = answer.and_then(|answer| answer.ext_fields.get("offset")?.parse().ok()) {
            return min;
        }
        sleep(RETRY).await;
    }
}

/// Lets another program fill the brokers' disks to this percentage for some checks of retention.
async fn share_disks(cluster: &Mutex<Cluster>, percent: u64) {
    let disks = {
        let cluster = cluster.lock();
        Vec::from_iter(cluster.brokers().map(|number| cluster.machine(number).disk().clone()))
    };
    let path = Path::new("/other");
    for disk in &disks {
        let used = disk.space(Path::new("/")).expect("a disk").used;
        let file = disk.open(path, OpenHow::Create).expect("a file");
        file.set_len(SHARED_BYTES / 100 * percent - used).expect("the disk has no limit");
        disk.set_capacity(Some(SHARED_BYTES));
    }
    sleep(NEIGHBOUR_STAYS).await;
    for disk in &disks {
        disk.set_capacity(None);
        disk.remove(path).and_then(|()| disk.sync_dir(Path::new("/"))).expect("the file is there");
    }
}

async fn until_done(ask: impl AsyncFn() -> Ended) {
    while !matches!(ask().await, Ended::Ok(_)) {
        sleep(RETRY).await;
    }
}

/// The first offset and the end of the queue, as a pull from this offset learns them.
async fn queue_ends(view: &Arc<ClusterView>, from: u64) -> (u64, u64) {
    let probe = Probe::new(Arc::clone(view));
    loop {
        if let Some(answer) = probe.ask(view.broker(0), Wire::pull_request(TOPIC, GROUP, 0, from)).await {
            let field = |name| answer.ext_fields.get(name)?.parse().ok();
            if let Some(ends) = field("minOffset").zip(field("maxOffset")) {
                return ends;
            }
        }
        sleep(RETRY).await;
    }
}

async fn sample_disks(cluster: Arc<Mutex<Cluster>>, was_needed: Arc<AtomicBool>) {
    let log = Group::FIRST.commit_log();
    let needs = |machine: &Machine| {
        // A broker that is starting may delete before the next sample.
        let start = machine.broker().map_or(UNREAD_SEGMENT, |broker| broker.store.commit_log_min());
        machine.disk().space(&log).is_ok_and(|space| start + needed_bytes(space) > UNREAD_SEGMENT)
    };
    while !cluster.lock().machines().any(needs) {
        sleep(SAMPLE_PERIOD).await;
    }
    was_needed.store(true, Relaxed);
}

/// The most that a disk may delete: its next two segments must leave it a point below `diskSpaceWarningLevelRatio`, unless its next one
/// leaves it a point below `diskSpaceCleanForciblyRatio`. Waiting messages may need one more. The log may get another segment before
/// the next sample.
fn needed_bytes(Space { used, available, .. }: Space) -> u64 {
    let point = (used + available) / 100;
    let kept_free =
        (11 * point + 3 * SEGMENT_BYTES).min(16 * point + 2 * SEGMENT_BYTES).max(3 * SEGMENT_BYTES);
    kept_free.saturating_sub(available)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_is_near_its_limit_excuses_a_skip() {
        for (percent, segments) in [(76, 0), (86, 0), (87, 1), (90, 4)] {
            let [used, available, total] = [percent, 100 - percent, 100].map(|count| count * SEGMENT_BYTES);
            assert_eq!(
                needed_bytes(Space { total, available, used }),
                segments * SEGMENT_BYTES,
                "{percent} %"
            );
        }
    }
}

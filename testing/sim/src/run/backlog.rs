//! A consumer group that is offline for a long weekend, on brokers with the default retention.
//!
//! Its unread messages have expired before the faults start. It must skip none of them, unless a disk needed their
//! segment's space for new segments. Segments that it has read must be deleted.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use disk::{Disk, DiskSpace, OpenMode};
use parking_lot::Mutex;
use protocol::body::{Body, SubscriptionGroupConfig};
use protocol::{RemotingCommand, RequestCode, light_queue};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use workloads::Rng;
use workloads::history::Completion;
use workloads::view::{ClusterView, Probe, topic_request};
use workloads::workload::BrokerClient;

use super::aging;
use crate::world::{BrokerGroup, Machine, SEGMENT_BYTES, SimCluster};

const TOPIC: &str = "Backlog";
const GROUP: &str = "Away";
/// With lite topics, the unread message is in a lite topic to which its group has not yet subscribed.
const LITE_PARENT_TOPIC: &str = "Mailboxes";
const LITE_TOPIC: &str = "device";
const LITE_GROUP: &str = "Devices";
/// The percentage of runs in which another program fills the disks after the weekend.
const SHARED_DISK_PERCENT: u64 = 50;
const SHARED_BYTES: u64 = 2 << 30;
const SHARED_DISK_DURATION: Duration = Duration::from_secs(10);
/// The unread message is in the second segment.
const UNREAD_SEGMENT: u64 = SEGMENT_BYTES;
const WEEKEND: Duration = Duration::from_secs(80 * 3_600);
const BODY_BYTES: usize = 200;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The disks are sampled more often than retention can measure them twice.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The consumer group.
pub(super) struct BacklogGroup {
    view: Arc<ClusterView>,
    /// The offset of the group's first unread message.
    offset: u64,
    has_lite_topic: bool,
    /// Whether a disk has needed the space of the unread message's segment.
    was_needed: Arc<AtomicBool>,
    _sampling: JoinSet<()>,
}

impl BacklogGroup {
    /// Fills one segment that the group has read and one that it has not, and lets the weekend pass.
    pub(super) async fn start(
        cluster: &Arc<Mutex<SimCluster>>,
        view: &ClusterView,
        has_lite_topic: bool,
        mut rng: Rng,
    ) -> Self {
        let view = Arc::new(ClusterView { topic: TOPIC.to_owned(), ..view.clone() });
        let client = BrokerClient::new(Arc::clone(&view));
        retry_until_ok(async || client.set_topic(0, TOPIC, 1).await).await;
        retry_until_ok(async || client.create_group(0, GROUP).await).await;
        retry_until_ok(async || client.send_with_properties(0, 0, 1, BODY_BYTES, "").await).await;
        aging::fill_segment(&client, &mut rng).await;
        let (_, offset) = queue_ends(&view, 0).await;
        retry_until_ok(async || client.commit(0, GROUP, 0, offset).await).await;
        if has_lite_topic {
            send_to_lite_topic(&client).await;
        } else {
            retry_until_ok(async || client.send_with_properties(0, 0, 2, BODY_BYTES, "").await).await;
        }
        aging::fill_segment(&client, &mut rng).await;
        aging::skip_time(cluster, &view, WEEKEND).await;
        let was_needed = Arc::default();
        let mut sampling = JoinSet::new();
        sampling.spawn(sample_disks(Arc::clone(cluster), Arc::clone(&was_needed)));
        if rng.chance(SHARED_DISK_PERCENT) {
            share_disks(cluster, rng.between(76, 84)).await;
        }
        Self { view, offset, has_lite_topic, was_needed, _sampling: sampling }
    }

    /// The group returns, and reads everything. The error is a finding.
    pub(super) async fn finish(
        self,
        cluster: &Mutex<SimCluster>,
        time_limit: Duration,
    ) -> Result<(), String> {
        let client = BrokerClient::new(Arc::clone(&self.view));
        aging::check_deleted(cluster, 0, time_limit).await?;
        let consume = async {
            if self.has_lite_topic {
                let min = lite_min_offset(&self.view).await;
                retry_until_ok(async || client.delete_group(0, LITE_GROUP).await).await;
                return (0, min);
            }
            let (min, max) = queue_ends(&self.view, self.offset).await;
            retry_until_ok(async || client.commit(0, GROUP, 0, max).await).await;
            (self.offset, min)
        };
        let (offset, min) =
            timeout(time_limit, consume).await.map_err(|_| "backlog: the group is not served".to_owned())?;
        if min > offset && !self.was_needed.load(Relaxed) {
            return Err(format!(
                "backlog: the group skips from offset {offset} to {min}, although no disk needed that space"
            ));
        }
        aging::check_deleted(cluster, UNREAD_SEGMENT, time_limit).await
    }
}

async fn send_to_lite_topic(client: &BrokerClient) {
    let parent = topic_request(LITE_PARENT_TOPIC, 1).with_ext("attributes", "+message.type=LITE");
    let mut group = SubscriptionGroupConfig::new(LITE_GROUP);
    group.attributes = [("+lite.bind.topic".to_owned(), LITE_PARENT_TOPIC.to_owned())].into_iter().collect();
    let group =
        RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup).with_body(group.encode());
    for request in [parent, group] {
        retry_until_ok(async || client.execute(0, request.clone()).await).await;
    }
    let property = format!("__LITE_TOPIC\u{1}{LITE_TOPIC}\u{2}");
    retry_until_ok(async || client.send_to(0, LITE_PARENT_TOPIC, 0, 2, BODY_BYTES, &property).await).await;
}

/// The min offset of the lite topic.
async fn lite_min_offset(view: &Arc<ClusterView>) -> u64 {
    let probe = Probe::new(Arc::clone(view));
    let request = RemotingCommand::request(RequestCode::GetMinOffset)
        .with_ext("topic", &light_queue::queue_of(LITE_PARENT_TOPIC, LITE_TOPIC))
        .with_ext("queueId", "0");
    loop {
        let response = probe.call(view.broker(0), request.clone()).await;
        if let Some(min) = response.and_then(|response| response.ext_fields.get("offset")?.parse().ok()) {
            return min;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Lets another program fill the brokers' disks to this percentage for some checks of retention.
async fn share_disks(cluster: &Mutex<SimCluster>, percent: u64) {
    let disks = {
        let cluster = cluster.lock();
        Vec::from_iter(cluster.brokers().map(|number| cluster.machine(number).disk().clone()))
    };
    let path = Path::new("/other");
    for disk in &disks {
        let used = disk.space(Path::new("/")).expect("a disk").used;
        let file = disk.open(path, OpenMode::Create).expect("a file");
        file.set_len(SHARED_BYTES / 100 * percent - used).expect("the disk has no limit");
        disk.set_capacity(Some(SHARED_BYTES));
    }
    sleep(SHARED_DISK_DURATION).await;
    for disk in &disks {
        disk.set_capacity(None);
        disk.remove(path).and_then(|()| disk.sync_dir(Path::new("/"))).expect("the file is there");
    }
}

async fn retry_until_ok(call: impl AsyncFn() -> Completion) {
    while !matches!(call().await, Completion::Ok(_)) {
        sleep(RETRY_DELAY).await;
    }
}

/// The queue's min and max offset, from the response to a pull at `from`.
async fn queue_ends(view: &Arc<ClusterView>, from: u64) -> (u64, u64) {
    let probe = Probe::new(Arc::clone(view));
    loop {
        if let Some(response) =
            probe.call(view.broker(0), BrokerClient::pull_request(TOPIC, GROUP, 0, from)).await
        {
            let field = |name| response.ext_fields.get(name)?.parse().ok();
            if let Some(ends) = field("minOffset").zip(field("maxOffset")) {
                return ends;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn sample_disks(cluster: Arc<Mutex<SimCluster>>, was_needed: Arc<AtomicBool>) {
    let log = BrokerGroup::FIRST.commit_log();
    let needs = |machine: &Machine| {
        // A broker that is starting may delete before the next sample.
        let start = machine.broker().map_or(UNREAD_SEGMENT, |broker| broker.store.commit_log_min());
        machine.disk().space(&log).is_ok_and(|space| start + needed_bytes(space) > UNREAD_SEGMENT)
    };
    while !cluster.lock().machines().any(needs) {
        sleep(SAMPLE_INTERVAL).await;
    }
    was_needed.store(true, Relaxed);
}

/// The most that a disk may delete. Its next two segments must leave it one point below `diskSpaceWarningLevelRatio`,
/// unless the next one leaves it one point below `diskSpaceCleanForciblyRatio`. Pending messages may need another
/// segment, and the log may gain one before the next sample.
fn needed_bytes(DiskSpace { used, available, .. }: DiskSpace) -> u64 {
    let one_percent = (used + available) / 100;
    let reserved = (11 * one_percent + 3 * SEGMENT_BYTES)
        .min(16 * one_percent + 2 * SEGMENT_BYTES)
        .max(3 * SEGMENT_BYTES);
    reserved.saturating_sub(available)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_is_near_its_limit_excuses_a_skip() {
        for (percent, segments) in [(76, 0), (86, 0), (87, 1), (90, 4)] {
            let [used, available, total] = [percent, 100 - percent, 100].map(|count| count * SEGMENT_BYTES);
            assert_eq!(
                needed_bytes(DiskSpace { total, available, used }),
                segments * SEGMENT_BYTES,
                "{percent} %"
            );
        }
    }
}

//! Offsets that consumers committed at a slave, held until they are forwarded to the master.
//!
//! Invariant: only offsets ahead of the master's are forwarded. Those from before a restart may be days old, so they
//! are valid only if the master's offset is above 0 and unchanged: otherwise the group may have been reset, or its
//! topic recreated. If the master has no offset, an invalid one is sent as 0, so that the group does not start at the
//! end of the queue.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Acquire;

use protocol::header::{GetSubscriptionGroupConfigRequestHeader, UpdateConsumerOffsetRequestHeader};
use protocol::{RemotingCommand, RequestCode};
use store::MessageStore;

use super::{OffsetTable, QueueConsumer, QueueKey};

/// Means "no offset" in the file.
const NO_OFFSET: i64 = -1;
/// The field in which a slave sends the log position of the message before an offset. RocketMQ ignores it.
const LAST_CONSUMED: &str = "lastConsumedPhysicalOffset";

/// A group's unforwarded commit in one queue.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlaveCommit {
    /// The master's offset, as the slave knew it before the first commit.
    pub(super) base: i64,
    /// The last commit since startup. An earlier one is only in the offset table.
    offset: Option<i64>,
    /// The position of the message before `offset`.
    last_consumed: Option<u64>,
}

impl SlaveCommit {
    pub(super) fn new(base: i64) -> Self {
        Self { base, offset: None, last_consumed: None }
    }
}

/// The position of the message before an offset.
fn position_before(store: &MessageStore, topic: &str, queue: u32, offset: i64) -> Option<u64> {
    let unit = store.find_queue(topic, queue)?.unit(u64::try_from(offset).ok()?.checked_sub(1)?).ok()??;
    unit.is_message().then_some(unit.physical_offset)
}

impl OffsetTable {
    /// Whether this slave has fetched its master's offsets since its start. Until then it may not know all consumer groups.
    pub(crate) fn has_copied_master(&self) -> bool {
        self.has_copied_master.load(Acquire)
    }

    /// Buffers an offset on a slave, and records it for forwarding to the master.
    pub(crate) fn buffer_at_slave(
        &self,
        store: &MessageStore,
        group: &str,
        topic: &str,
        queue: u32,
        offset: i64,
    ) {
        let base = self.get(group, topic, queue).unwrap_or(NO_OFFSET);
        let last_consumed = position_before(store, topic, queue, offset);
        self.buffer(group, topic, queue, offset);
        let Some(name) = self.queue_key(group, topic, queue) else { return };
        let mut slave_commits = self.slave_commits.lock();
        let first = || {
            self.request_full_save();
            SlaveCommit::new(base)
        };
        let commit = slave_commits.entry(name).or_insert_with(first);
        *commit = SlaveCommit { offset: Some(offset), last_consumed, ..*commit };
    }

    /// On a master: the offset to commit for a request, which may come from a slave. If the slave's queue held other
    /// messages, the topic was recreated, and the slave's offset would skip new messages.
    pub(crate) fn correct_commit_from_slave(
        &self,
        store: &MessageStore,
        request: &RemotingCommand,
        QueueConsumer { group, topic, queue, .. }: QueueConsumer<'_>,
        offset: i64,
    ) -> Option<i64> {
        let Some(slave_position) = request.ext_fields.get(LAST_CONSUMED) else { return Some(offset) };
        if slave_position.parse().ok() == position_before(store, topic, queue, offset) {
            return Some(offset);
        }
        self.get(group, topic, queue).is_none().then_some(0)
    }

    /// Drops the unforwarded commits of a promoted slave. Returns whether there were any.
    pub(crate) fn clear_slave_commits(&self) -> bool {
        let had_any = !std::mem::take(&mut *self.slave_commits.lock()).is_empty();
        if had_any {
            self.request_full_save();
        }
        had_any
    }

    /// The requests that forward commits to the master. `has_lost_messages` means that the master may have lost messages that
    /// consumers read here.
    pub(super) fn commits_for_master(
        &self,
        master_offset: impl Fn(&QueueKey) -> Option<i64>,
        has_lost_messages: bool,
    ) -> Vec<RemotingCommand> {
        let (mut requests, mut new_groups) = (Vec::new(), BTreeSet::new());
        self.retain_slave_commits(|name @ (group, topic, queue), commit| {
            let current = master_offset(name).unwrap_or(NO_OFFSET);
            let was_deleted = current == NO_OFFSET && commit.base > 0;
            let earlier_run_offset =
                || self.get(group, topic, *queue).filter(|_| current == commit.base && current > 0);
            let valid_offset =
                commit.offset.or_else(earlier_run_offset).filter(|_| !has_lost_messages && !was_deleted);
            commit.offset = Some(valid_offset.unwrap_or(0)).filter(|offset| *offset > current);
            commit.last_consumed = commit.last_consumed.filter(|_| valid_offset.is_some());
            let Some(commit_offset) = commit.offset else { return false };
            if (commit.base, current) == (NO_OFFSET, NO_OFFSET) && new_groups.insert(group.clone()) {
                // The group may have started at this slave. Create it at the master, which would otherwise reject its
                // offsets.
                let header = GetSubscriptionGroupConfigRequestHeader { group: (&**group).into() };
                requests
                    .push(RemotingCommand::request_with(RequestCode::GetSubscriptionGroupConfig, &header));
            }
            let (consumer_group, topic) = ((&**group).into(), (&**topic).into());
            let queue_id = i32::try_from(*queue).unwrap_or(i32::MAX);
            let header = UpdateConsumerOffsetRequestHeader { consumer_group, topic, queue_id, commit_offset };
            let mut request = RemotingCommand::request_with(RequestCode::UpdateConsumerOffset, &header);
            if let Some(position) = commit.last_consumed {
                request.ext_fields.insert(LAST_CONSUMED, &position.to_string());
            }
            requests.push(request);
            true
        });
        requests
    }

    /// Removes a commit once the master has responded to the request that forwarded it.
    pub(super) fn remove_slave_commit(&self, request: &RemotingCommand) {
        let Ok(header) = request.header::<UpdateConsumerOffsetRequestHeader>() else { return };
        let (group, topic) = (header.consumer_group.as_str(), header.topic.as_str());
        let name = (group.into(), topic.into(), header.queue_id.unsigned_abs());
        let mut slave_commits = self.slave_commits.lock();
        if slave_commits.get(&name).is_some_and(|commit| commit.offset == Some(header.commit_offset)) {
            slave_commits.remove(&name);
            self.request_full_save();
        }
    }

    fn retain_slave_commits(&self, keep: impl FnMut(&QueueKey, &mut SlaveCommit) -> bool) {
        let mut slave_commits = self.slave_commits.lock();
        let before = slave_commits.len();
        slave_commits.retain(keep);
        if slave_commits.len() < before {
            self.request_full_save();
        }
    }
}

//! The offsets that consumers have committed at a slave, until its master has them.
//!
//! Always true: the master only gets offsets that are ahead of its own. Those of an earlier run may be days old, so they count only
//! if the master's offset is above 0 and has not changed: otherwise the group may have been reset, or its topic recreated.

use protocol::header::UpdateConsumerOffsetRequestHeader;
use protocol::{RemotingCommand, RequestCode};

use super::{OffsetTable, QueueName};

/// Stands for "no offset" in the file.
const NO_OFFSET: i64 = -1;

/// One queue of a group.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlaveCommit {
    /// The master's offset, as the slave knew it before the first commit.
    pub(super) base: i64,
    /// The last commit of this run. That of an earlier run is the table's offset.
    pub(super) offset: Option<i64>,
}

impl OffsetTable {
    /// Notes an offset on a slave, which keeps it for its master.
    pub(crate) fn note_at_slave(&self, group: &str, topic: &str, queue: u32, offset: i64) {
        let base = self.get(group, topic, queue).unwrap_or(NO_OFFSET);
        self.note(group, topic, queue, offset);
        let Some(name) = self.name(group, topic, queue) else { return };
        let mut at_slave = self.at_slave.lock();
        let first = || {
            self.save_whole();
            SlaveCommit { base, offset: None }
        };
        at_slave.entry(name).or_insert_with(first).offset = Some(offset);
    }

    /// Called on a master: it may have been a slave before.
    pub(crate) fn forget_slave_commits(&self) {
        self.retain_slave_commits(|_, _| false);
    }

    /// The requests for a master that has these offsets.
    pub(super) fn commits_for_master(
        &self,
        at_master: impl Fn(&QueueName) -> Option<i64>,
    ) -> Vec<RemotingCommand> {
        let mut requests = Vec::new();
        self.retain_slave_commits(|name @ (group, topic, queue), commit| {
            let known = at_master(name).unwrap_or(NO_OFFSET);
            let is_unchanged = known == commit.base;
            let of_earlier_run = || match known {
                // Without any offset the group would begin at the end of the queue.
                NO_OFFSET => is_unchanged.then_some(0),
                _ => self.get(group, topic, *queue).filter(|_| is_unchanged && known > 0),
            };
            commit.offset = commit.offset.or_else(of_earlier_run).filter(|offset| *offset > known);
            let Some(commit_offset) = commit.offset else { return false };
            let (consumer_group, topic) = ((&**group).into(), (&**topic).into());
            let queue_id = i32::try_from(*queue).unwrap_or(i32::MAX);
            let header = UpdateConsumerOffsetRequestHeader { consumer_group, topic, queue_id, commit_offset };
            requests.push(RemotingCommand::request_with(RequestCode::UpdateConsumerOffset, &header));
            true
        });
        requests
    }

    /// The master has answered one of these requests.
    pub(super) fn forget_slave_commit(&self, request: &RemotingCommand) {
        let Ok(header) = request.header::<UpdateConsumerOffsetRequestHeader>() else { return };
        let (group, topic) = (header.consumer_group.as_str(), header.topic.as_str());
        let name = (group.into(), topic.into(), header.queue_id.unsigned_abs());
        let mut at_slave = self.at_slave.lock();
        if at_slave.get(&name).is_some_and(|commit| commit.offset == Some(header.commit_offset)) {
            at_slave.remove(&name);
            self.save_whole();
        }
    }

    fn retain_slave_commits(&self, keep: impl FnMut(&QueueName, &mut SlaveCommit) -> bool) {
        let mut at_slave = self.at_slave.lock();
        let before = at_slave.len();
        at_slave.retain(keep);
        if at_slave.len() < before {
            self.save_whole();
        }
    }
}

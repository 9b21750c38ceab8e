//! What replicas ask each other about their machines and logs. The questions about digests are in `comparison`.

use std::time::Duration;

use raft_log::{AskError, PeerStatus};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::replica::RaftReplica;
use crate::state::encode;
use crate::{BrokerLog, GroupVersion};

/// How long the target of a leadership transfer may take to say how well it would lead.
const FITNESS_WITHIN: Duration = Duration::from_millis(500);

/// A question; it and its answer are JSON.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Question {
    /// The answer is the machine's wall clock.
    Clock,
    /// The answer is the member's report for retention.
    Retention,
    /// The answer is its [`Fitness`].
    Fitness,
    /// Asks the leader to delete what has expired, at any hour. The answer is the start of the group's log after that.
    DeleteExpired,
    /// The answer is the identity of the group, as far as the member knows it.
    Identity,
    /// The answer is its facts for a diagnosis. The log asks this: see [`raft_log::FACTS_QUESTION`].
    Facts,
    /// The answer is the term of its last vote.
    Term,
}

/// How well a member would lead.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Fitness {
    pub(super) missing_bytes: u64,
    pub(super) clock_ahead_ms: i64,
    /// Whether it would serve and take messages, however unhealthy its machine is.
    pub(super) can_serve: bool,
    /// Whether it would serve consumers, even if its disk refuses messages. Release 0.5.0 does not say.
    #[serde(default)]
    pub(super) can_serve_reads: bool,
}

/// What comes back from a member.
pub(super) enum Reply<T> {
    Answer(T),
    /// Its release does not know the question.
    EarlierRelease,
    /// It cannot be reached, or has failed to answer.
    None,
}

impl<T: DeserializeOwned> Reply<T> {
    fn of(outcome: Result<Vec<u8>, AskError>, version: GroupVersion) -> Self {
        match outcome {
            Ok(answer) if answer.is_empty() => Self::EarlierRelease,
            Ok(answer) => {
                serde_json::from_slice::<Option<T>>(&answer).ok().flatten().map_or(Self::None, Self::Answer)
            }
            Err(error) if is_earlier_release(&error, version) => Self::EarlierRelease,
            Err(_) => Self::None,
        }
    }
}

/// Whether a question failed because the member's release has no questions, and so closes the connection. A member that dies, or
/// waits for a repair, closes the connection too. From group version 5 on, every member knows questions.
pub(super) fn is_earlier_release(error: &AskError, version: GroupVersion) -> bool {
    *error == AskError::NotUnderstood && version < GroupVersion::V5
}

impl RaftReplica {
    /// The numbers of some members, in rising order.
    pub(super) fn members(&self, is_wanted: impl Fn(&PeerStatus) -> bool) -> Vec<u64> {
        self.log.status().borrow().peers.iter().filter(|peer| is_wanted(peer)).map(|peer| peer.node).collect()
    }

    /// `None` if the member does not say.
    pub(super) async fn fitness_of(&self, node: u64) -> Option<Fitness> {
        match self.ask(node, Question::Fitness, FITNESS_WITHIN).await {
            Reply::Answer(fitness) => Some(fitness),
            Reply::EarlierRelease | Reply::None => None,
        }
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: u64,
        question: Question,
        within: Duration,
    ) -> Reply<T> {
        Reply::of(self.log.ask_member(node, encode(&question), within).await, self.group_version())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_means_an_earlier_release_only_where_one_can_be_a_member() {
        let reply = |version| Reply::<i64>::of(Err(AskError::NotUnderstood), version);
        assert!(matches!(reply(GroupVersion::V4), Reply::EarlierRelease));
        assert!(matches!(reply(GroupVersion::V5), Reply::None));
    }
}

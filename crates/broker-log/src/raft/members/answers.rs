//! A replica's answers to the `questions` of the other members.

use std::sync::Arc;

use daemon::Tasks;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use raft_log::Answering;
use raft_rules::{Fitness, Rank, rank};
use tokio::sync::{mpsc, oneshot};

use super::questions::Question;
use crate::raft::comparison;
use crate::raft::replica::RaftReplica;
use crate::raft::retention;
use crate::state::encode;

/// How many questions wait for their answers, and how many are answered at a time.
const WAITING_MAX: usize = 16;

/// Answers the other members from now on.
pub(in crate::raft) fn start(tasks: &Tasks, replica: &Arc<RaftReplica>) {
    let (for_replica, waiting) = mpsc::channel(WAITING_MAX);
    replica.log.answer_members(Arc::new(Answers { digests: comparison::answers(replica), for_replica }));
    tasks.until_stopped("raft questions", keep_answering(Arc::clone(replica), waiting));
}

type Asked = (Question, oneshot::Sender<Vec<u8>>);

/// The log owns this, so it reaches the replica, which owns the log, through a channel.
#[derive(Debug)]
struct Answers {
    digests: Arc<dyn Answering>,
    for_replica: mpsc::Sender<Asked>,
}

impl Answering for Answers {
    fn answer(self: Arc<Self>, question: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let Ok(question) = serde_json::from_slice(&question) else {
            return Arc::clone(&self.digests).answer(question);
        };
        let (sender, answer) = oneshot::channel();
        drop(self.for_replica.try_send((question, sender)));
        Box::pin(async { answer.await.unwrap_or_else(|_| encode(&None::<()>)) })
    }
}

async fn keep_answering(replica: Arc<RaftReplica>, mut waiting: mpsc::Receiver<Asked>) {
    let replica = &replica;
    let answer = |(question, sender): Asked| async move {
        let answer = match question {
            Question::DeleteExpired => encode(&retention::decide_on_request(replica).await.ok()),
            Question::Identity => encode(&replica.group_identity()),
            Question::Facts => encode(&replica.view().own),
            Question::Term => encode(&replica.log.vote_term()),
            Question::Clock => encode(&replica.runtime.unix_ms()),
            Question::Complaint => encode(&replica.succession.complaint()),
            Question::Fitness => {
                replica.review_obstacles();
                let rank = rank(replica.log.obstacle(), false);
                encode(&Fitness {
                    missing_bytes: replica.missing_bytes(),
                    clock_ahead_ms: replica.clock_ahead_ms(),
                    can_serve: rank >= Rank::Unhealthy,
                    can_serve_reads: rank >= Rank::ServesReads,
                })
            }
            Question::Retention => encode(&retention::own_report(replica).await.ok()),
        };
        drop(sender.send(answer));
    };
    stream::poll_fn(|context| waiting.poll_recv(context)).for_each_concurrent(WAITING_MAX, answer).await;
}

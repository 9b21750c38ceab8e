//! A follower checks back with its own producers on behalf of the leader. A producer stays connected to the last leader until it
//! fetches its routes again, and behind a load balancer it may be connected to any replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use daemon::Tasks;
use protocol::{RemotingCommand, RequestCode, ResponseCode, frame};

use super::questions::Questions;
use crate::request::Forwarder;

/// How often a follower fetches checks from the leader.
const PERIOD: Duration = Duration::from_secs(1);

/// Starts to fetch checks. Without other replicas this does nothing.
pub(crate) fn follow(tasks: &Tasks, questions: &Arc<Questions>, forwarder: &Arc<Forwarder>) {
    if !questions.writer.log.has_peers() {
        return;
    }
    let (questions, forwarder) = (Arc::clone(questions), Arc::clone(forwarder));
    tasks.spawn("transaction checks of the leader", |shutdown| async move {
        loop {
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                () = questions.writer.runtime.grid().sleep(PERIOD) => {}
            }
            if !questions.writer.log.is_leader() {
                pass_on_questions(&questions, &forwarder).await;
            }
        }
    });
}

async fn pass_on_questions(questions: &Questions, forwarder: &Forwarder) {
    let groups = questions.reachable_groups();
    if groups.is_empty() {
        return;
    }
    let command = RemotingCommand::request(RequestCode::TakeTransactionChecks).with_body(groups.join("\n"));
    let Some(answer) = forwarder.ask_leader(command).await else { return };
    if answer.response_code() != Some(ResponseCode::Success) {
        return;
    }
    let mut frames = BytesMut::from(&answer.body[..]);
    while let Ok(Some(question)) = frame::decode(&mut frames) {
        match questions.pass_on(question) {
            Ok(true) => {}
            Ok(false) => tracing::debug!("a producer left before it was asked about its transaction"),
            Err(error) => tracing::warn!(%error, "malformed transaction check from the leader"),
        }
    }
}

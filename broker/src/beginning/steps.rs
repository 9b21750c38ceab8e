//! How the broker names of a topic find out that a consumer group is new. A gRPC endpoint asks for its clients, and a broker for its own.
//!
//! Always true: a mark is a position at which the log ended while the group had begun on none of the names. No clock takes part.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::header::NotificationRequestHeader;
use protocol::{RemotingCommand, RequestCode};

/// In POP_MESSAGE and NOTIFICATION: the step of a group's beginning.
pub(crate) const BEGIN: &str = "groupBegin";
/// Whether the group has begun here. In a pop: the endpoint asks the other names if the group has not.
pub(crate) const ASK: &str = "ask";
/// In a notification: the group has begun nowhere.
pub(super) const MARK: &str = "mark";
/// In a pop: the endpoint has asked the other names.
pub(crate) const MARKED: &str = "marked";
/// In a notification: the group has begun at the mark of another name.
pub(super) const AT_END: &str = "end";
/// In a notification: the group has begun at the last message before the mark of another name.
pub(super) const AT_LAST: &str = "last";
/// In the response to [`ASK`]: `true` or `false`.
pub(crate) const HAS_BEGUN: &str = "groupHasBegun";
/// In the response to [`ASK`]: the end of the log. In [`MARK`]: the position to mark, so that a late request marks no later one.
pub(super) const LOG_END: &str = "groupMark";
/// In the response to [`ASK`]: this name asks the others for its remoting consumers too.
pub(super) const ASKS_TOO: &str = "groupAsks";
/// How long a consumer waits for the marks. Remoting clients wait three seconds or more for their offset.
pub(crate) const MARKED_WITHIN: Duration = Duration::from_secs(2);

/// The request for one step.
pub(super) fn step_request(group: &str, topic: &str, step: &str) -> RemotingCommand {
    let header = NotificationRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: -1,
        ..NotificationRequestHeader::default()
    };
    RemotingCommand::request_with(RequestCode::Notification, &header).with_ext(BEGIN, step)
}

/// Has these broker names mark the ends of their logs, if they all say that the group has not begun the topic. `call` returns `None`
/// for a name that cannot say.
pub(crate) async fn mark_if_new<N, F>(
    names: &[N],
    (group, topic): (&str, &str),
    call: impl Fn(&N, RemotingCommand) -> F,
) where
    F: Future<Output = Option<RemotingCommand>>,
{
    let request = |step| step_request(group, topic, step);
    let ask_all = || join_all(Vec::from_iter(names.iter().map(|name| call(name, request(ASK)))));
    let is_new = |response: &Option<RemotingCommand>| {
        response.as_ref().is_some_and(|response| response.ext_fields.get(HAS_BEGUN) != Some("true"))
    };
    // The second round shows that the group had begun nowhere when the logs had the ends of the first.
    let ends = ask_all().await;
    if ends.iter().all(is_new) && ask_all().await.iter().all(is_new) {
        let mut marks = Vec::new();
        for (name, response) in names.iter().zip(ends.iter().flatten()) {
            if let Some(end) = response.ext_fields.get(LOG_END) {
                marks.push(call(name, request(MARK).with_ext(LOG_END, end)));
            }
        }
        join_all(marks).await;
    }
}

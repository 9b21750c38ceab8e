//! The groups of a message's story as RocketMQ's `MessageTrack`. RocketMQ has no track for a message that failed, and calls it consumed.

use crate::error::AdminError;
use crate::messages::Found;
use crate::output::Shown;
use crate::session::Session;
use crate::story::{self, Consumers, GroupStory, State};

/// What one group did with a message.
#[derive(Debug)]
pub(crate) struct Track(GroupStory);

impl Track {
    /// The line that RocketMQ's tools print.
    pub fn line(&self) -> String {
        let (kind, description) = self.kind();
        let (group, description) = (&self.0.group, description.unwrap_or("null"));
        format!("MessageTrack [consumerGroup={group}, trackType={kind}, exceptionDesc={description}]\n")
    }

    /// The same for `--json`, and the state in words.
    pub fn shown(&self) -> Shown {
        let (kind, description) = self.kind();
        let shown = Shown::default().text("consumerGroup", &self.0.group).text("trackType", kind);
        let shown = description.iter().fold(shown, |shown, text| shown.text("exceptionDesc", text));
        shown.text("state", &self.0.to_string())
    }

    /// The track type and its description.
    fn kind(&self) -> (&'static str, Option<&str>) {
        let GroupStory { state, consumers, detail, ahead, .. } = &self.0;
        match (state, consumers) {
            (State::Retrying, _) => ("RETRYING", Some(detail)),
            (State::DeadLettered, _) => ("DEAD_LETTERED", Some(detail)),
            (_, Consumers::Offline(words)) => ("NOT_ONLINE", Some(words)),
            (_, Consumers::Active) => ("PULL", None),
            (_, Consumers::Broadcasting) => ("CONSUME_BROADCASTING", None),
            (State::Unknown, _) => ("UNKNOWN", Some(detail)),
            (State::Consumed | State::ConsumedOrFiltered, _) => ("CONSUMED", None),
            (State::Filtered, _) if ahead.is_none() => ("CONSUMED_BUT_FILTERED", None),
            (State::Filtered | State::Waiting | State::InFlight, _) => ("NOT_CONSUME_YET", None),
        }
    }
}

/// A track for every group that consumes the message's topic.
pub(crate) async fn all(session: &Session, found: &Found) -> Result<Vec<Track>, AdminError> {
    Ok(story::of(session, found).await?.groups.into_iter().map(Track).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track(state: State, consumers: Consumers) -> Track {
        let (group, detail) = ("CG".to_owned(), "why".to_owned());
        Track(GroupStory { group, state, attempt: None, detail, ahead: None, members: 1, consumers })
    }

    #[test]
    fn a_verdict_is_shown_as_rocketmqs() {
        assert_eq!(
            track(State::Consumed, Consumers::Passive).line(),
            "MessageTrack [consumerGroup=CG, trackType=CONSUMED, exceptionDesc=null]\n"
        );
        assert_eq!(track(State::Filtered, Consumers::Passive).kind().0, "CONSUMED_BUT_FILTERED");
        assert_eq!(track(State::InFlight, Consumers::Passive).kind().0, "NOT_CONSUME_YET");
        assert_eq!(track(State::Consumed, Consumers::Active).kind().0, "PULL");
        assert_eq!(track(State::Consumed, Consumers::Broadcasting).kind().0, "CONSUME_BROADCASTING");
    }

    #[test]
    fn a_failed_message_is_named_whatever_its_consumers_are() {
        for consumers in [Consumers::Passive, Consumers::Active, Consumers::Offline(String::new())] {
            assert_eq!(track(State::Retrying, consumers.clone()).kind(), ("RETRYING", Some("why")));
            assert_eq!(track(State::DeadLettered, consumers).kind(), ("DEAD_LETTERED", Some("why")));
        }
    }
}

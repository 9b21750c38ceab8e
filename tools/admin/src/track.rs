//! Formats each consumer group's state for a message as RocketMQ's `MessageTrack`. Adds track types for failed messages,
//! which RocketMQ reports as consumed.

use crate::error::AdminError;
use crate::message_history::{self, ConsumerKind, ConsumptionState, GroupMessageHistory};
use crate::messages::LocatedMessage;
use crate::output::JsonObject;
use crate::session::Session;

#[derive(Debug)]
pub(crate) struct MessageTrack(GroupMessageHistory);

impl MessageTrack {
    pub fn line(&self) -> String {
        let (kind, description) = self.kind();
        let (group, description) = (&self.0.group, description.unwrap_or("null"));
        format!("MessageTrack [consumerGroup={group}, trackType={kind}, exceptionDesc={description}]\n")
    }

    /// The track for `--json`, with a description of the state.
    pub fn to_json_object(&self) -> JsonObject {
        let (kind, description) = self.kind();
        let json = JsonObject::default().text("consumerGroup", &self.0.group).text("trackType", kind);
        let json = description.iter().fold(json, |json, text| json.text("exceptionDesc", text));
        json.text("state", &self.0.to_string())
    }

    fn kind(&self) -> (&'static str, Option<&str>) {
        let GroupMessageHistory { state, consumers, detail, ahead, .. } = &self.0;
        match (state, consumers) {
            (ConsumptionState::Retrying, _) => ("RETRYING", Some(detail)),
            (ConsumptionState::DeadLettered, _) => ("DEAD_LETTERED", Some(detail)),
            (_, ConsumerKind::Offline(reason)) => ("NOT_ONLINE", Some(reason)),
            (_, ConsumerKind::Active) => ("PULL", None),
            (_, ConsumerKind::Broadcasting) => ("CONSUME_BROADCASTING", None),
            (ConsumptionState::Unknown, _) => ("UNKNOWN", Some(detail)),
            (ConsumptionState::Consumed | ConsumptionState::ConsumedOrFiltered, _) => ("CONSUMED", None),
            (ConsumptionState::Filtered, _) if ahead.is_none() => ("CONSUMED_BUT_FILTERED", None),
            (ConsumptionState::Filtered | ConsumptionState::Waiting | ConsumptionState::InFlight, _) => {
                ("NOT_CONSUME_YET", None)
            }
        }
    }
}

/// A track for every group that consumes the message's topic.
pub(crate) async fn all(session: &Session, found: &LocatedMessage) -> Result<Vec<MessageTrack>, AdminError> {
    Ok(message_history::for_message(session, found).await?.groups.into_iter().map(MessageTrack).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn track(state: ConsumptionState, consumers: ConsumerKind) -> MessageTrack {
        let (group, detail) = ("CG".to_owned(), "why".to_owned());
        MessageTrack(GroupMessageHistory {
            group,
            state,
            attempt: None,
            detail,
            ahead: None,
            members: 1,
            consumers,
        })
    }

    #[test]
    fn a_track_is_shown_as_rocketmqs() {
        assert_eq!(
            track(ConsumptionState::Consumed, ConsumerKind::Passive).line(),
            "MessageTrack [consumerGroup=CG, trackType=CONSUMED, exceptionDesc=null]\n"
        );
        assert_eq!(
            track(ConsumptionState::Filtered, ConsumerKind::Passive).kind().0,
            "CONSUMED_BUT_FILTERED"
        );
        assert_eq!(track(ConsumptionState::InFlight, ConsumerKind::Passive).kind().0, "NOT_CONSUME_YET");
        assert_eq!(track(ConsumptionState::Consumed, ConsumerKind::Active).kind().0, "PULL");
        assert_eq!(
            track(ConsumptionState::Consumed, ConsumerKind::Broadcasting).kind().0,
            "CONSUME_BROADCASTING"
        );
    }

    #[test]
    fn a_failed_message_is_named_whatever_its_consumers_are() {
        for consumers in [ConsumerKind::Passive, ConsumerKind::Active, ConsumerKind::Offline(String::new())] {
            assert_eq!(
                track(ConsumptionState::Retrying, consumers.clone()).kind(),
                ("RETRYING", Some("why"))
            );
            assert_eq!(
                track(ConsumptionState::DeadLettered, consumers).kind(),
                ("DEAD_LETTERED", Some("why"))
            );
        }
    }
}

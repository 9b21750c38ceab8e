//! Formats a message history as text.

use std::fmt::{self, Display, Formatter};

use super::{ConsumptionState, GroupMessageHistory, MessageCopy, MessageHistory, MessageStatus};
use crate::doctor::formatting::format_duration;
use crate::text;

impl Display for MessageHistory {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "message {} in topic {}: {}: {}", self.id, self.topic, self.status, self.detail)?;
        for MessageCopy { role, topic, broker, queue, offset, offset_id, stored_ms } in &self.records {
            let time = text::format_time_millis(*stored_ms, &self.zone);
            writeln!(f, "  {time}  {role}: {topic}/{broker}/{queue}, offset {offset} ({offset_id})")?;
        }
        if self.groups.is_empty()
            && !matches!(self.status, MessageStatus::RolledBack | MessageStatus::Recalled)
        {
            writeln!(f, "no consumer group subscribes to the topic or has offsets in it")?;
        }
        self.groups.iter().try_for_each(|group| writeln!(f, "group {}: {group}", group.group))
    }
}

/// The state and its evidence, without the group's name.
impl Display for GroupMessageHistory {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.attempt {
            Some(attempt) => write!(f, "{} (attempt {attempt}): {}", self.state, self.detail),
            None => write!(f, "{}: {}", self.state, self.detail),
        }
    }
}

impl Display for MessageStatus {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stored => "stored",
            Self::TransactionOpen => "transaction open",
            Self::Committed => "committed",
            Self::RolledBack => "rolled back",
            Self::Delayed => "delayed",
            Self::Recalled => "recalled",
            Self::Unknown => "unknown",
        })
    }
}

impl Display for ConsumptionState {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Filtered => "filtered",
            Self::InFlight => "in flight",
            Self::Retrying => "retrying",
            Self::DeadLettered => "dead-lettered",
            Self::Consumed => "consumed",
            Self::ConsumedOrFiltered => "consumed or filtered",
            Self::Unknown => "unknown",
        })
    }
}

pub(super) fn format_due(due_ms: Option<i64>, now_ms: i64) -> String {
    match due_ms {
        Some(due_ms) if due_ms > now_ms => format!("due in {}", format_duration(due_ms - now_ms)),
        Some(due_ms) => format!("overdue by {}", format_duration(now_ms.saturating_sub(due_ms))),
        None => "due at an unknown time".to_owned(),
    }
}

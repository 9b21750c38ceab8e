//! The events of a history. Times are microseconds since the start of the run, from one monotonic clock, so they are
//! comparable across clients.

use serde::{Deserialize, Serialize};

use super::light::{LightCall, LightMessage};

/// When a topic spans several broker names, each name's queue numbers start at a multiple of this.
pub const QUEUES_PER_NAME: u32 = 1_000;

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// The client is about to send the request.
    Invoke,
    /// The server acknowledged the request.
    Ok,
    /// It certainly did not happen and never will.
    Fail,
    /// The outcome is unknown: it may have happened, or may still happen.
    Info,
    /// A fault was injected, skipped or healed.
    Fault,
}

/// The name of a register.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RegisterKey(pub String);

impl RegisterKey {
    /// A consumer group's offset in a queue.
    pub fn offset(group: &str, queue: u32) -> Self {
        Self(format!("offset of {group} in queue {queue}"))
    }

    /// A topic's number of queues.
    pub fn queues(topic: &str) -> Self {
        Self(format!("queues of {topic}"))
    }

    /// Whether the key is a topic's configuration, which is durable in every mode once acknowledged.
    pub fn is_topic(&self) -> bool {
        self.0.starts_with("queues of ")
    }
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// Append a value to a queue.
    Send {
        /// Dense number of the queue in the run.
        queue: u32,
        /// Unique in the run.
        value: u64,
    },
    /// Append a value that may be delivered only after a delay.
    SendDelayed {
        /// Unique in the run.
        value: u64,
        /// How long it must stay hidden.
        delay_ms: u64,
    },
    /// Begin a transaction with a value.
    SendHalf {
        /// Unique in the run.
        value: u64,
        /// Whether its producer commits it; else it rolls it back.
        commits: bool,
    },
    /// End the transaction of a value.
    EndHalf {
        /// The value of its half message.
        value: u64,
        /// Whether it is a commit; else it is a rollback.
        commits: bool,
        /// Whether it responds to a transaction check, rather than coming from the sender.
        #[serde(rename = "answers_check")]
        from_check: bool,
    },
    /// Append a value that belongs to an ordered stream.
    SendOrdered {
        /// The stream; one writer, one queue.
        stream: u32,
        /// Unique in the run, growing within the stream.
        value: u64,
    },
    /// Read messages from an offset.
    Pull {
        /// Dense number of the queue.
        queue: u32,
        /// The first requested offset.
        from: u64,
        /// Which replica was asked.
        node: u32,
    },
    /// Read the end of a queue.
    Tail {
        /// Dense number of the queue.
        queue: u32,
        /// Which replica was asked.
        node: u32,
    },
    /// Write a register.
    Write {
        /// The register.
        key: RegisterKey,
        /// Unique among the writes of the key.
        value: u64,
    },
    /// Read a register.
    Read {
        /// The register.
        key: RegisterKey,
    },
    /// Ask a replica in which term it is and whether it leads.
    ReplicaState {
        /// Which replica was asked.
        node: u32,
    },
    /// Read the end of a replica's log from its files.
    LogEnd {
        /// The replica.
        node: u32,
    },
    /// A consumer got a message (invoke: it got the message, ok: it returned success).
    Consume {
        /// Which consumer instance.
        consumer: u32,
        /// Dense number of the queue.
        queue: u32,
        /// The message's queue offset.
        offset: u64,
        /// Its value.
        value: u64,
    },
    /// An orderly consumer relies on the lock of a queue (invoke: the broker has granted it, ok: the consumer renews or releases it).
    Lock {
        /// Dense number of the queue.
        queue: u32,
    },
    /// Acknowledge a message. The consumer retries if it gets no response.
    Acknowledge {
        /// The message's queue.
        queue: u32,
        /// Its queue offset.
        offset: u64,
        /// Its value.
        value: u64,
    },
    /// Change the invisible time of a message that the consumer holds.
    Hide {
        /// The message's queue.
        queue: u32,
        /// Its queue offset.
        offset: u64,
        /// Its value.
        value: u64,
        /// The new invisible time, from now.
        hidden_ms: u64,
    },
    /// A consumer ends, or the connection of one of its receives breaks: a response that is in flight is lost.
    Disconnect {
        /// Whether it calls NotifyClientTermination, which releases its messages.
        is_announced: bool,
    },
    /// A request about lite topics or a light queue.
    Light(LightCall),
}

impl Call {
    /// Whether a client writes something.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Send { .. }
                | Self::SendDelayed { .. }
                | Self::SendHalf { .. }
                | Self::SendOrdered { .. }
                | Self::Write { .. }
        )
    }
}

/// Where an acknowledged message is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Dense number of the queue in the response.
    pub queue: u32,
    /// Queue offset.
    pub offset: u64,
    /// Physical offset, from the message id.
    pub physical: u64,
}

/// A server's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// To a send.
    Placed(Placement),
    /// To a pull: offset and value of each message, and the end that the server claimed.
    Batch {
        /// The messages; a value that cannot be understood is [`Response::GARBLED`].
        items: Vec<(u64, u64)>,
        /// One past the last offset, as the server sees it.
        end: u64,
        /// The first retained offset.
        min: u64,
    },
    /// To a tail read, or to a read of a replica's files.
    End(u64),
    /// To a register read; `None` is "never written".
    Value(Option<u64>),
    /// To a request for a replica's state.
    ReplicaState {
        /// The term that it is in.
        term: u64,
        /// Whether it reports that it leads and serves.
        leads: bool,
    },
    /// To a pop of lite topics, or a pull of a light queue.
    Light(Vec<LightMessage>),
    /// To a write or a consumption.
    Done,
}

impl Response {
    /// The value of a body that no workload sent.
    pub const GARBLED: u64 = u64::MAX;
}

/// The phase of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FaultPhase {
    /// The fault took effect.
    Installed,
    /// It was not possible.
    Skipped,
    /// The fault was attempted, but may not have taken effect.
    Indeterminate,
    /// It is over.
    Healed,
}

/// A fault in the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRecord {
    /// Number of the fault in the plan; phases of one fault share it.
    pub id: u32,
    /// Name of the nemesis.
    pub nemesis: String,
    /// Its phase.
    pub phase: FaultPhase,
    /// The affected members.
    pub nodes: Vec<u32>,
    /// A description for people.
    pub what: String,
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Microseconds since the run began.
    pub at: u64,
    /// The workload's worker; faults have [`Event::NEMESIS`].
    pub process: u32,
    /// Number of the operation; its invocation and its completion share it.
    pub op: u64,
    /// Invocation, completion or fault.
    pub kind: EventKind,
    /// On an invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Call>,
    /// On an `ok`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "answer")]
    pub response: Option<Response>,
    /// On a `fail` or an `info`: why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// On a fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<FaultRecord>,
}

impl FaultRecord {
    /// The nemesis that sets wall clocks forwards or back. Times that a broker measures with them may be wrong by as much.
    pub const CLOCK_JUMP: &'static str = "clock-jump";
    /// The name prefix of the nemeses that delete queue files.
    pub const QUEUE_FILES_LOST: &'static str = "QueueFilesLost";
    /// The name prefix of the nemeses that make a disk hang.
    pub const HANGING_DISK: &'static str = "HangingDisk";
}

impl Event {
    /// The process number of the fault injector.
    pub const NEMESIS: u32 = u32::MAX;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_and_round_trips() {
        let event = Event {
            at: 1,
            process: 2,
            op: 3,
            kind: EventKind::Ok,
            call: None,
            response: Some(Response::Batch { items: vec![(7, 8)], end: 9, min: 0 }),
            error: None,
            fault: None,
        };
        let line = serde_json::to_string(&event).unwrap();
        assert_eq!(
            line,
            r#"{"at":1,"process":2,"op":3,"kind":"ok","answer":{"batch":{"items":[[7,8]],"end":9,"min":0}}}"#
        );
        assert_eq!(serde_json::from_str::<Event>(&line).unwrap(), event);
    }
}

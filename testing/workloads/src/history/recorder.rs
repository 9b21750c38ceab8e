//! Records a history while it happens, for a file or for a checker in the same process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;

use super::event::{Call, Event, EventKind, FaultRecord, Response};

/// Records events. Clones write to the same history.
#[derive(Clone, Debug)]
pub struct Recorder {
    started: Instant,
    op_counter: Arc<AtomicU64>,
    sink: Sink,
}

/// The destination of events.
#[derive(Clone, Debug)]
enum Sink {
    /// To the thread that owns a file.
    File(SyncSender<Event>),
    /// To a list that a checker takes.
    Memory(EventBuffer),
}

/// An in-memory history.
#[derive(Clone, Debug, Default)]
pub struct EventBuffer(Arc<Mutex<Vec<Event>>>);

/// How an operation ended, with what the client learned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// Acknowledged.
    Ok(Response),
    /// Certainly without effect.
    Fail(String),
    /// The outcome is unknown.
    Unknown(String),
}

impl Recorder {
    /// Begins a history in memory; time 0 is now. It starts no thread.
    pub fn in_memory() -> (Self, EventBuffer) {
        let buffer = EventBuffer::default();
        (Self::with_sink(Sink::Memory(buffer.clone())), buffer)
    }

    /// Begins a history whose events go to the owner of a file; time 0 is now.
    pub(super) fn to_file(sender: SyncSender<Event>) -> Self {
        Self::with_sink(Sink::File(sender))
    }

    fn with_sink(sink: Sink) -> Self {
        Self { started: Instant::now(), op_counter: Arc::new(AtomicU64::new(0)), sink }
    }

    /// Microseconds since the run began.
    pub fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// A new operation number.
    pub fn next_op(&self) -> u64 {
        self.op_counter.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that a client is about to send a request. Call it before the first byte is sent.
    pub fn invoke(&self, process: u32, call: Call) -> u64 {
        let op = self.next_op();
        self.emit(Event {
            at: self.now(),
            process,
            op,
            kind: EventKind::Invoke,
            call: Some(call),
            response: None,
            error: None,
            fault: None,
        });
        op
    }

    /// Records how an operation ended. Call it after the last byte has arrived.
    pub fn complete(&self, process: u32, op: u64, completion: &Completion) {
        let (kind, response, error) = match completion {
            Completion::Ok(response) => (EventKind::Ok, Some(response.clone()), None),
            Completion::Fail(reason) => (EventKind::Fail, None, Some(reason.clone())),
            Completion::Unknown(reason) => (EventKind::Info, None, Some(reason.clone())),
        };
        self.emit(Event { at: self.now(), process, op, kind, call: None, response, error, fault: None });
    }

    /// Records a phase of a fault.
    pub fn record_fault(&self, at: u64, record: FaultRecord) {
        self.emit(Event {
            at,
            process: Event::NEMESIS,
            op: self.next_op(),
            kind: EventKind::Fault,
            call: None,
            response: None,
            error: None,
            fault: Some(record),
        });
    }

    fn emit(&self, event: Event) {
        match &self.sink {
            // The thread ends early only when a write fails. `HistoryWriter::finish` returns that error.
            Sink::File(sender) => drop(sender.send(event)),
            Sink::Memory(buffer) => buffer.0.lock().unwrap_or_else(PoisonError::into_inner).push(event),
        }
    }
}

impl EventBuffer {
    /// Takes the events that were recorded since the last call.
    pub fn take(&self) -> Vec<Event> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_history_in_memory_has_the_time_of_the_simulation() {
        let (recorder, buffer) = Recorder::in_memory();
        let op = recorder.invoke(0, Call::Tail { queue: 0, node: 0 });
        tokio::time::sleep(Duration::from_secs(7)).await;
        recorder.complete(0, op, &Completion::Ok(Response::End(0)));
        assert_eq!(buffer.take().iter().map(|event| event.at).collect::<Vec<_>>(), [0, 7_000_000]);
        assert!(buffer.take().is_empty());
    }
}

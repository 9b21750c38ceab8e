//! A bucket in memory, with the faults of a real one, for tests and simulations.
//!
//! It waits on tokio's clock and draws no random numbers, so the same calls give the same run. An operation takes effect halfway
//! through its latency, under the fault that is set at that moment.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bucket::{Bucket, BucketError, BucketFuture, Upload};
use bytes::Bytes;
use parking_lot::Mutex;

const LOCATION: &str = "memory:/";

/// How long an operation waits for a store that is down.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Objects in memory. Clones share the objects, the settings and the counters.
#[derive(Clone, Default)]
pub struct MemoryBucket {
    state: Arc<Mutex<BucketState>>,
}

/// How a [`MemoryBucket`] misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Every operation fails after three seconds.
    Down,
    /// Every operation is refused with 503.
    Busy,
    /// Writes fail. Deletions succeed.
    Full,
    /// Deletions are refused.
    AppendOnly,
    /// A write or a deletion takes effect, but its response is lost.
    Unanswered,
    /// A read returns the first half of its bytes.
    Short,
    /// A read has a flipped bit in its middle.
    Wrong,
    /// A write stores a flipped bit in the middle of the object.
    Corrupting,
    /// A read says that the object is missing. Lists still name it.
    Hidden,
}

/// The kind of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Makes an object visible: a put, or the completion of an upload.
    Put,
    /// Begins an upload, adds a part to it or aborts it.
    Part,
    /// Reads an object or a range of it.
    Get,
    /// Lists a directory.
    List,
    /// Deletes an object.
    Delete,
}

/// When the hook is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookPhase {
    /// The caller has begun the operation, which has no effect yet.
    Before,
    /// The operation has taken effect or failed, and the caller does not know yet.
    After,
}

type Hook = Arc<dyn Fn(HookPhase, Operation, &str) + Send + Sync>;

#[derive(Default)]
struct BucketState {
    objects: BTreeMap<String, Bytes>,
    latency: Duration,
    fault: Option<Fault>,
    requests: u64,
    hook: Option<Hook>,
}

struct MemoryUpload {
    bucket: MemoryBucket,
    key: String,
    bytes: Vec<u8>,
}

impl MemoryBucket {
    /// Sets how long each request takes.
    pub fn set_latency(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// Begins a fault, or ends it with `None`.
    pub fn set_fault(&self, fault: Option<Fault>) {
        self.state.lock().fault = fault;
    }

    /// Calls `hook` before and after each request, with its key or directory. The hook may use the bucket.
    pub fn set_hook(&self, hook: impl Fn(HookPhase, Operation, &str) + Send + Sync + 'static) {
        self.state.lock().hook = Some(Arc::new(hook));
    }

    /// How many requests have begun.
    pub fn requests(&self) -> u64 {
        self.state.lock().requests
    }

    /// The keys of all objects, sorted.
    pub fn keys(&self) -> Vec<String> {
        self.state.lock().objects.keys().cloned().collect()
    }

    /// The size of all objects.
    pub fn bytes(&self) -> u64 {
        self.state.lock().objects.values().map(|object| object.len() as u64).sum()
    }

    /// An object, without a request.
    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.state.lock().objects.get(key).cloned()
    }

    /// Loses an object, without a request, and returns it.
    pub fn remove(&self, key: &str) -> Option<Bytes> {
        self.state.lock().objects.remove(key)
    }

    fn call_hook(&self, phase: HookPhase, operation: Operation, key: &str) {
        let hook = self.state.lock().hook.clone();
        if let Some(hook) = hook {
            hook(phase, operation, key);
        }
    }

    /// Makes one request. `effect` returns `None` for a missing object.
    async fn request<T>(
        &self,
        operation: Operation,
        key: &str,
        effect: impl FnOnce(&mut BucketState) -> Option<T>,
    ) -> Result<T, BucketError> {
        self.state.lock().requests += 1;
        self.call_hook(HookPhase::Before, operation, key);
        let one_way = self.state.lock().latency / 2;
        wait(one_way).await;
        let (outcome, is_down) = {
            let mut state = self.state.lock();
            (state.serve(operation, key, effect), state.fault == Some(Fault::Down))
        };
        self.call_hook(HookPhase::After, operation, key);
        wait(if is_down { TIMEOUT } else { one_way }).await;
        outcome
    }
}

impl BucketState {
    fn serve<T>(
        &mut self,
        operation: Operation,
        key: &str,
        effect: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Result<T, BucketError> {
        let action = match operation {
            Operation::Put | Operation::Part => "write",
            Operation::Get => "read",
            Operation::List => "list",
            Operation::Delete => "delete",
        };
        let object = || format!("{LOCATION}/{key}");
        let reason = match (self.fault, operation) {
            (Some(Fault::Down), _) => "the request timed out",
            (Some(Fault::Busy), _) => "503 Slow Down",
            (Some(Fault::Full), Operation::Put | Operation::Part) => "507 Insufficient Storage",
            (Some(Fault::AppendOnly), Operation::Delete) => "403 Access Denied",
            (Some(Fault::Unanswered), Operation::Put | Operation::Delete) => {
                effect(self);
                "the connection was closed before the response"
            }
            (Some(Fault::Hidden), Operation::Get) => return Err(BucketError::Missing { object: object() }),
            _ => return effect(self).ok_or_else(|| BucketError::Missing { object: object() }),
        };
        Err(BucketError::Failed { action, object: object(), reason: reason.to_owned() })
    }
}

impl Bucket for MemoryBucket {
    fn location(&self) -> &str {
        LOCATION
    }

    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> BucketFuture<'a, ()> {
        Box::pin(self.request(Operation::Put, key, move |state| {
            let stored =
                if state.fault == Some(Fault::Corrupting) { with_flipped_bit(&bytes) } else { bytes };
            state.objects.insert(key.to_owned(), stored);
            Some(())
        }))
    }

    fn upload<'a>(&'a self, key: &'a str) -> BucketFuture<'a, Box<dyn Upload>> {
        let upload: Box<dyn Upload> =
            Box::new(MemoryUpload { bucket: self.clone(), key: key.to_owned(), bytes: Vec::new() });
        Box::pin(self.request(Operation::Part, key, move |_| Some(upload)))
    }

    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(self.request(Operation::Get, key, move |state| {
            let object = state.objects.get(key)?;
            let clamp = |at: u64| usize::try_from(at).map_or(object.len(), |at| at.min(object.len()));
            let bytes = range.map_or_else(
                || object.clone(),
                |range| object.slice(clamp(range.start.min(range.end))..clamp(range.end)),
            );
            Some(match state.fault {
                Some(Fault::Short) => bytes.slice(..bytes.len() / 2),
                Some(Fault::Wrong) => with_flipped_bit(&bytes),
                _ => bytes,
            })
        }))
    }

    fn list<'a>(&'a self, directory: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(self.request(Operation::List, directory, move |state| {
            let prefix = format!("{directory}/");
            Some(state.objects.keys().filter(|key| key.starts_with(&prefix)).cloned().collect())
        }))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(self.request(Operation::Delete, key, move |state| {
            state.objects.remove(key);
            Some(())
        }))
    }
}

impl Upload for MemoryUpload {
    fn put_part(&mut self, bytes: Bytes) -> BucketFuture<'_, ()> {
        let parts = &mut self.bytes;
        Box::pin(self.bucket.request(Operation::Part, &self.key, move |_| {
            parts.extend_from_slice(&bytes);
            Some(())
        }))
    }

    fn complete(self: Box<Self>) -> BucketFuture<'static, ()> {
        let Self { bucket, key, bytes } = *self;
        Box::pin(async move { bucket.put(&key, bytes.into()).await })
    }

    fn abort(self: Box<Self>) -> BucketFuture<'static, ()> {
        Box::pin(async move { self.bucket.request(Operation::Part, &self.key, |_| Some(())).await })
    }
}

impl fmt::Debug for MemoryBucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("MemoryBucket").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

/// Without a latency the bucket needs no timer.
async fn wait(time: Duration) {
    if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

fn with_flipped_bit(bytes: &[u8]) -> Bytes {
    let mut changed = bytes.to_vec();
    if let Some(byte) = changed.get_mut(bytes.len() / 2) {
        *byte ^= 1;
    }
    changed.into()
}

//! Protocol-independent handles for a request's client and its response.
//!
//! Invariant: handlers know their client only as a [`Caller`], and respond exactly once, through a [`Responder`].

use std::fmt::{self, Debug};
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use auth::Proof;
use smallvec::SmallVec;

use super::channel::ClientChannel;
use super::client_signature::ClientSignature;
use crate::error::BrokerError;

#[derive(Debug, Clone)]
pub(crate) struct Caller {
    channel: Arc<dyn ClientChannel>,
    address: SocketAddr,
    /// Names of up to 24 bytes need no allocation.
    user: SmallVec<u8, 24>,
    signature: Option<Arc<ClientSignature>>,
    is_held: bool,
    /// Set when the client no longer waits for this request, although its connection is open.
    cancel_flag: Option<Arc<CancelFlag>>,
}

#[derive(Debug, Default)]
pub(super) struct CancelFlag {
    is_set: AtomicBool,
    /// The flag of the enclosing request.
    parent: Option<Arc<Self>>,
}

impl CancelFlag {
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed) || self.parent.as_ref().is_some_and(|parent| parent.is_set())
    }
}

impl Caller {
    /// The client at the other end of this channel. `user` is empty without authentication.
    pub(crate) fn new(channel: Arc<dyn ClientChannel>, user: &str) -> Self {
        let address = channel.peer();
        Self::forwarded(channel, address, user)
    }

    /// A client whose request another broker of the group has forwarded through this channel.
    pub(crate) fn forwarded(channel: Arc<dyn ClientChannel>, address: SocketAddr, user: &str) -> Self {
        let user = SmallVec::from(user.as_bytes());
        Self { channel, address, user, signature: None, is_held: false, cancel_flag: None }
    }

    /// Attaches the HMAC-SHA1 signature of a client that signs a text, as gRPC clients do. It is checked for each request.
    pub(crate) fn with_signed_text(self, text: &[u8], mac: &[u8]) -> Self {
        self.with_signature(Some(ClientSignature::Text { text: text.into(), mac: mac.into() }))
    }

    pub(super) fn with_signature(self, signature: Option<ClientSignature>) -> Self {
        Self { signature: signature.map(Arc::new), ..self }
    }

    pub(super) fn with_cancel_flag(self, cancel_flag: Arc<CancelFlag>) -> Self {
        Self { cancel_flag: Some(cancel_flag), ..self }
    }

    /// What the client signed, if that differs from the request as received.
    pub(super) fn proof(&self) -> Option<Proof<'_>> {
        self.signature.as_deref().map(ClientSignature::proof)
    }

    /// The id of the client's connection. Requests of one connection share their limits.
    pub(crate) fn connection_id(&self) -> u64 {
        self.channel.id()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether another broker of the group forwarded the request: only such a broker can name another client.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.address != self.channel.peer()
    }

    /// Whether the broker that forwarded the request has checked its signature.
    pub(crate) fn is_verified_by_peer(&self) -> bool {
        self.is_forwarded() && self.signature.is_none()
    }

    /// The user who signed the request; empty without authentication.
    pub(crate) fn user(&self) -> &str {
        std::str::from_utf8(&self.user).unwrap_or_default()
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancel_flag.as_ref().is_some_and(|cancel_flag| cancel_flag.is_set()) || self.channel.is_closed()
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_held
    }

    /// The channel for sending requests to the client.
    pub(crate) fn channel(&self) -> &Arc<dyn ClientChannel> {
        &self.channel
    }
}

/// Delivers a response of type `T` to a caller.
///
/// If a panicking handler drops it, its callback is dropped too; the protocol endpoint notices and fails the request. If the
/// client has cancelled, dropping it responds with `Cancelled`.
pub(crate) struct Responder<T>(Box<dyn Respond<T>>);

impl<T> Debug for Responder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Responder").field("caller", self.caller()).finish_non_exhaustive()
    }
}

impl<T: 'static> Responder<T> {
    /// Calls `done` with the response, from any thread.
    pub(crate) fn new(
        caller: Caller,
        done: impl FnOnce(&Caller, Result<T, BrokerError>) + Send + 'static,
    ) -> Self {
        Self(Box::new(PendingResponse { caller, done: Some(done), output: PhantomData }))
    }
}

impl<T> Responder<T> {
    pub(crate) fn caller(&self) -> &Caller {
        self.0.caller()
    }

    pub(crate) fn mark_held(&mut self) {
        self.0.mark_held();
    }

    pub(crate) fn respond(self, result: Result<T, BrokerError>) {
        self.0.respond(result);
    }
}

trait Respond<T>: Send {
    fn caller(&self) -> &Caller;
    fn mark_held(&mut self);
    fn respond(self: Box<Self>, result: Result<T, BrokerError>);
}

/// A caller and its response callback, in one allocation.
struct PendingResponse<T, F: FnOnce(&Caller, Result<T, BrokerError>)> {
    caller: Caller,
    /// `None` once it was called.
    done: Option<F>,
    output: PhantomData<fn(T)>,
}

impl<T, F: FnOnce(&Caller, Result<T, BrokerError>) + Send> Respond<T> for PendingResponse<T, F> {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn mark_held(&mut self) {
        self.caller.is_held = true;
    }

    fn respond(mut self: Box<Self>, result: Result<T, BrokerError>) {
        if let Some(done) = self.done.take() {
            done(&self.caller, result);
        }
    }
}

impl<T, F: FnOnce(&Caller, Result<T, BrokerError>)> Drop for PendingResponse<T, F> {
    fn drop(&mut self) {
        if let Some(done) = self.done.take_if(|_| self.caller.is_cancelled()) {
            done(&self.caller, Err(BrokerError::Cancelled));
        }
    }
}

/// Cancels a request when the future that awaits its response is dropped.
#[derive(Debug)]
pub(crate) struct CancelOnDrop(Arc<CancelFlag>);

impl CancelOnDrop {
    pub(crate) fn new(caller: &mut Caller) -> Self {
        let cancel_flag =
            Arc::new(CancelFlag { is_set: AtomicBool::new(false), parent: caller.cancel_flag.take() });
        caller.cancel_flag = Some(Arc::clone(&cancel_flag));
        Self(cancel_flag)
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

//! Dispatches the requests of clients that use another protocol than remoting, such as gRPC.
//!
//! Invariant: a call dropped before its response is read is cancelled. The response's effects, such as deliveries, are
//! undone, even if it has already arrived.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use protocol::RemotingCommand;
use tokio::sync::oneshot;

use super::Dispatcher;
use crate::request::caller::{Caller, CancelOnDrop};
use crate::request::handler_spec::Request;
use crate::request::reply::Reply;

impl Dispatcher {
    /// Serves a request of another protocol's client, here or at the leader.
    pub(crate) fn call(&self, command: RemotingCommand, mut caller: Caller) -> EndpointCall<'_> {
        let command = with_user(command, &caller);
        let (connection_id, cancel_guard) = (caller.connection_id(), CancelOnDrop::new(&mut caller));
        let request = Request { command, caller, guard: self.parts.guard.clone(), download_retries: 0 };
        let spec = self.parts.table.find(request.command.code);
        let is_undoable = spec.is_some_and(|spec| spec.undo.is_some());
        let undo_context =
            is_undoable.then(|| Arc::new(UndoContext { dispatcher: self.clone(), request: request.clone() }));
        let (sender, response) = oneshot::channel();
        let call = EndpointCall {
            dispatcher: self,
            connection_id,
            cancel_guard: Some(cancel_guard),
            undo_context: undo_context.clone(),
            response,
        };
        let reply = Reply::to_endpoint(&request, move |response| {
            let unread = sender.send(response).err();
            undo_context.iter().zip(&unread).for_each(|(undo_context, unread)| undo_context.undo(unread));
            unread.is_none()
        });
        let _entered = self.parts.log.delay_leader_transfer();
        self.serve(request, reply);
        call
    }
}

/// Adds the caller's user name to a request. A leader refuses a forwarded request without one.
fn with_user(mut command: RemotingCommand, caller: &Caller) -> RemotingCommand {
    if !caller.user().is_empty() {
        command.ext_fields.insert(auth::ACCESS_KEY, caller.user());
    }
    command
}

/// The future of a call's response, which is `None` if the handler panicked.
///
/// It is not an `async fn`, because thousands of consumers wait at once, and each such future would retain the memory
/// for its request.
pub(crate) struct EndpointCall<'a> {
    dispatcher: &'a Dispatcher,
    connection_id: u64,
    /// `None` once the response was read.
    cancel_guard: Option<CancelOnDrop>,
    undo_context: Option<Arc<UndoContext>>,
    response: oneshot::Receiver<RemotingCommand>,
}

impl Future for EndpointCall<'_> {
    type Output = Option<RemotingCommand>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.response).poll(cx));
        self.cancel_guard = None;
        Poll::Ready(response.ok())
    }
}

impl Drop for EndpointCall<'_> {
    fn drop(&mut self) {
        if self.cancel_guard.take().is_none() {
            return;
        }
        self.response.close();
        if let (Some(undo_context), Ok(unread)) = (&self.undo_context, self.response.try_recv()) {
            undo_context.undo(&unread);
        }
        self.dispatcher.forwarder().held_calls.cancel_abandoned(self.connection_id);
    }
}

/// A request whose response must be undone if no client reads it.
struct UndoContext {
    dispatcher: Dispatcher,
    request: Request,
}

impl UndoContext {
    fn undo(&self, response: &RemotingCommand) {
        let Self { dispatcher, request } = self;
        let undo_fn = dispatcher.parts.table.find(request.command.code).and_then(|spec| spec.undo);
        for command in undo_fn.map(|undo_fn| undo_fn(request, response)).unwrap_or_default() {
            // The original request was admitted, so this replica does not check again.
            dispatcher.serve_admitted(Request {
                command: with_user(command, &request.caller),
                caller: request.caller.clone(),
                guard: None,
                download_retries: 0,
            });
        }
    }
}

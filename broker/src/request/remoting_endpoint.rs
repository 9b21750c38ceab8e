//! The endpoint of RocketMQ's remoting protocol: whose request it is, and the way back.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use protocol::{RemotingCommand, own_fields};
use remoting::{Connection, Handler};

use super::caller::Caller;
use super::client_signature::ClientSignature;
use super::dispatch::Dispatch;
use super::endpoint_link::{self, LinkedClients};
use super::link;
use super::reply::Reply;
use super::row::Request;
use super::travel_times::Arrival;
use crate::log::LogError;

impl Handler for Dispatch {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        let _inside = self.parts.log.enter();
        let mut linked = connection.attached::<LinkedClients>();
        for mut command in requests.drain(..) {
            if endpoint_link::is_greeting(&command) {
                self.greeted(connection, &command);
                linked = connection.attached();
                continue;
            }
            if link::is_offer(&command) {
                let checks_users = self.parts.config.get().auth.is_closed();
                connection.send(link::response_to_offer(checks_users).answers(&command));
                continue;
            }
            if let Some(clients) = &linked
                && let Some(client) = endpoint_link::client_of(&command)
            {
                self.serve_linked((connection, clients), client, command);
                continue;
            }
            let forwarded_for = self.forwarded_for(connection, &command);
            let caller = self.caller(connection, &command, forwarded_for);
            let arrival = forwarded_for
                .map_or(Arrival::InTime, |_| self.parts.forwarder.arrival(connection.id(), &command));
            if arrival != Arrival::InTime {
                command.ext_fields.insert(own_fields::MAY_BE_OLD, "true");
            }
            let request = Request { command, caller, guard: self.parts.guard.clone(), repeats: 0 };
            let reply = Reply::over(connection, &request);
            if arrival == Arrival::TooLate && !reply.is_oneway() {
                reply.answer(Err(LogError::Busy.into()));
            } else {
                self.serve(request, reply);
            }
        }
    }

    fn refused(&self, peer: SocketAddr, reason: &dyn Display) {
        self.parts.refusals.note_connection(peer, reason);
    }

    fn closed(&self, connection: &Arc<Connection>) {
        if let Some(guard) = &self.parts.guard {
            guard.closed(connection.id());
        }
        self.given_up.forget(connection.id());
        self.link_closed(connection);
        self.client_closed(connection.id());
    }
}

impl Dispatch {
    /// The client of a request. Without a guard its user is not looked up: no signature is checked.
    fn caller(
        &self,
        connection: &Arc<Connection>,
        command: &RemotingCommand,
        forwarded_for: Option<SocketAddr>,
    ) -> Caller {
        let user = self.parts.guard.as_ref().and_then(|_| command.ext_fields.get(auth::ACCESS_KEY));
        let user = user.unwrap_or_default();
        match forwarded_for {
            None => {
                let is_kept =
                    self.parts.forwarder.passes_signatures() && command.ext_fields.contains(auth::SIGNATURE);
                let signature = is_kept.then(|| ClientSignature::Request(Box::new(command.clone())));
                Caller::new(Arc::clone(connection) as _, user).with_signature(signature)
            }
            Some(address) => {
                let caller = Caller::behind(Arc::clone(connection) as _, address, user)
                    .with_signature(ClientSignature::passed_in(command));
                match command.ext_fields.get(own_fields::HELD_CALL).and_then(|call| call.parse().ok()) {
                    Some(call) => caller.until(self.given_up.mark(connection.id(), call)),
                    None => caller,
                }
            }
        }
    }

    /// The client that a broker of our group names in a request which it forwards.
    fn forwarded_for(&self, connection: &Connection, command: &RemotingCommand) -> Option<SocketAddr> {
        if !self.parts.forwarder.is_in_use() {
            return None;
        }
        let client = command.ext_fields.get(own_fields::BORN_HOST).and_then(|host| host.parse().ok());
        let is_of_group = || {
            let has_shown = self.parts.guard.as_ref().and_then(|guard| guard.trusts(connection.id()));
            has_shown.unwrap_or_else(|| {
                self.parts
                    .log
                    .replica()
                    .is_some_and(|replica| replica.is_member(connection.peer().ip().to_canonical()))
            })
        };
        client.filter(|_| is_of_group())
    }
}

//! The endpoint of RocketMQ's remoting protocol: identifies each request's client, and dispatches it. Besides clients, it
//! serves followers that forward requests, and *links*: connections on which a gRPC endpoint multiplexes its clients.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use protocol::{RemotingCommand, trireme_fields};
use remoting::{Connection, Handler};

use super::Dispatcher;
use super::endpoint_link::{self, LinkedClients};
use crate::log::LogError;
use crate::request::caller::Caller;
use crate::request::client_signature::ClientSignature;
use crate::request::handler_spec::Request;
use crate::request::handshake;
use crate::request::reply::Reply;
use crate::request::transit_times::Timeliness;

impl Handler for Dispatcher {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        let _entered = self.parts.log.delay_leader_transfer();
        let mut linked = connection.attached::<LinkedClients>();
        for mut command in requests.drain(..) {
            if endpoint_link::is_hello(&command) {
                self.handle_hello(connection, &command);
                linked = connection.attached();
                continue;
            }
            if handshake::is_signature_offer(&command) {
                let checks_users = self.parts.config.get().auth.requires_authentication();
                connection.send(handshake::response_to_signature_offer(checks_users).answers(&command));
                continue;
            }
            if let Some(clients) = &linked
                && let Some(client) = endpoint_link::linked_client_id(&command)
            {
                self.serve_linked(connection, clients, client, command);
                continue;
            }
            let forwarded_client_address = self.forwarded_client_address(connection, &command);
            let caller = self.caller(connection, &command, forwarded_client_address);
            let timeliness = forwarded_client_address
                .map_or(Timeliness::OnTime, |_| self.parts.forwarder.timeliness(connection.id(), &command));
            if timeliness != Timeliness::OnTime {
                command.ext_fields.insert(trireme_fields::MAY_BE_STALE, "true");
            }
            let request = Request { command, caller, guard: self.parts.guard.clone(), download_retries: 0 };
            let reply = Reply::to_connection(connection, &request);
            if timeliness == Timeliness::TooLate && !reply.is_oneway() {
                reply.respond(Err(LogError::Busy.into()));
            } else {
                self.serve(request, reply);
            }
        }
    }

    fn refused(&self, peer: SocketAddr, reason: &dyn Display) {
        self.parts.refusals.record_connection(peer, reason);
    }

    fn closed(&self, connection: &Arc<Connection>) {
        if let Some(guard) = &self.parts.guard {
            guard.closed(connection.id());
        }
        self.cancellations.remove_connection(connection.id());
        self.link_closed(connection);
        self.client_closed(connection.id());
    }
}

impl Dispatcher {
    /// The client of a request. Without authentication its user is not looked up: no signature is checked.
    fn caller(
        &self,
        connection: &Arc<Connection>,
        command: &RemotingCommand,
        forwarded_client_address: Option<SocketAddr>,
    ) -> Caller {
        let user = self.parts.guard.as_ref().and_then(|_| command.ext_fields.get(auth::ACCESS_KEY));
        let user = user.unwrap_or_default();
        match forwarded_client_address {
            None => {
                let is_forwardable = self.parts.forwarder.forwards_signatures()
                    && command.ext_fields.contains(auth::SIGNATURE);
                let signature = is_forwardable.then(|| ClientSignature::Request(Box::new(command.clone())));
                Caller::new(Arc::clone(connection) as _, user).with_signature(signature)
            }
            Some(address) => {
                let caller = Caller::forwarded(Arc::clone(connection) as _, address, user)
                    .with_signature(ClientSignature::from_forwarded(command));
                match command.ext_fields.get(trireme_fields::LONG_POLL_ID).and_then(|call| call.parse().ok())
                {
                    Some(call) => caller.with_cancel_flag(self.cancellations.register(connection.id(), call)),
                    None => caller,
                }
            }
        }
    }

    /// The original client's address, if a replica of this Raft group forwarded the request.
    fn forwarded_client_address(
        &self,
        connection: &Connection,
        command: &RemotingCommand,
    ) -> Option<SocketAddr> {
        if !self.parts.forwarder.is_enabled() {
            return None;
        }
        let client = command.ext_fields.get(trireme_fields::BORN_HOST).and_then(|host| host.parse().ok());
        let is_from_group = || {
            let is_trusted =
                self.parts.guard.as_ref().and_then(|guard| guard.is_trusted_peer(connection.id()));
            is_trusted.unwrap_or_else(|| {
                self.parts
                    .log
                    .replica()
                    .is_some_and(|replica| replica.is_member(connection.peer().ip().to_canonical()))
            })
        };
        client.filter(|_| is_from_group())
    }
}

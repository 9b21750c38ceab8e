//! The part of a registration that decides whether a master may have its broker name. `known_names` has the rules.
//!
//! Always true: a registration waits only for the probe of another master, and without a lock.

use std::sync::Arc;

use protocol::header::RegisterBrokerRequestHeader;
use protocol::{RemotingCommand, RequestCode, own_fields};
use remoting::RemotingError;

use super::{Answer, Request, brokers, reply, success};
use crate::error::{NameTaken, Refusal, shown};
use crate::known_names::{Admission, Applicant};
use crate::registration::Registration;
use crate::route_table::{MASTER_ID, NAME_BYTES_MAX, RouteTable};
use crate::state::State;

/// REGISTER_BROKER. Returns `None` if the master that has the name is probed first: its machine may have died without closing the
/// connection. `responding` is the connection of a master that has passed that probe.
pub(super) fn register(state: &Arc<State>, request: &Request<'_>, responding: Option<u64>) -> Option<Answer> {
    let (master, within, is_serving) = match brokers::register(state, request, responding) {
        Err(Refusal::Contested { connection, within, is_serving }) => (connection, within, is_serving),
        answer => return Some(answer),
    };
    let probed = state.connection(master);
    let state = Arc::clone(state);
    let connection = Arc::clone(request.connection);
    let command = request.command.clone();
    let is_outside = request.is_outside;
    let resume = move |keeps_name: bool| {
        if !keeps_name {
            state.drop_silent(master);
        }
        let request = Request { connection: &connection, command: &command, is_outside };
        if let Some(answer) = register(&state, &request, keeps_name.then_some(master)) {
            state.note_table_change();
            reply(&state, &connection, &command, answer);
        }
        // The applicant may have left meanwhile.
        if connection.is_closed() {
            state.connection_closed(&connection);
        }
    };
    match probed {
        Some(probed) => {
            // Every broker, also RocketMQ's, responds that it does not support this request.
            let probe = RemotingCommand::request(RequestCode::BrokerHeartbeat);
            let done = move |response: Result<RemotingCommand, RemotingError>| {
                let yields = |response: RemotingCommand| {
                    is_serving && response.ext_fields.contains(own_fields::NAME_TAKEN)
                };
                resume(response.is_ok_and(|response| !yields(response)));
            };
            probed.call_with(probe, within, done);
        }
        None => resume(false),
    }
    None
}

/// What the rules need of a registration; `None` for a slave's, and for one that the table refuses for its size.
pub(super) fn applicant<'a>(
    request: &Request<'_>,
    header: &'a RegisterBrokerRequestHeader,
    new: &Registration,
    responding: Option<u64>,
) -> Option<Applicant<'a>> {
    let fields = &request.command.ext_fields;
    let number = |name: &str| fields.get(name).and_then(|text| text.parse::<u64>().ok());
    let applies =
        (new.broker_id == MASTER_ID || new.raft_group) && header.broker_addr.len() <= NAME_BYTES_MAX;
    applies.then(|| Applicant {
        broker_name: &header.broker_name,
        address: &header.broker_addr,
        connection: new.connection,
        store: number(own_fields::STORE_ID).filter(|id| *id > 0),
        is_replica: new.raft_group,
        is_empty: fields.contains(own_fields::EMPTY_STORE),
        log_end: number(own_fields::LOG_END),
        has_inherited_log: fields.contains(own_fields::INHERITED_LOG),
        is_restored: fields.contains(own_fields::RESTORED_STORE),
        is_copy: fields.contains(own_fields::COPIED_STORE),
        is_promoted: fields.contains(own_fields::PROMOTED),
        has_name: fields.contains(own_fields::HAS_NAME),
        was_refused: fields.contains(own_fields::NAME_TAKEN),
        succeeds: number(own_fields::PREVIOUS_STORE),
        responding,
    })
}

/// The response to an applicant that does not get the name now.
pub(super) fn keep_out(
    state: &State,
    table: &RouteTable,
    request: &Request<'_>,
    applicant: Applicant<'_>,
) -> Option<Answer> {
    let now = state.runtime.now();
    match state.group_file.change(|names| names.admit(table, applicant, state.started, now)) {
        Admission::Granted => None,
        Admission::After { previous } => {
            Some(Ok(success().with_ext(own_fields::PREVIOUS_STORE, &previous.to_string())))
        }
        Admission::Contested { connection, within } => {
            Some(Err(Refusal::Contested { connection, within, is_serving: applicant.is_serving() }))
        }
        Admission::Refused(reason) => Some(Err(refuse(state, request, applicant, reason))),
    }
}

/// Records a refusal for `mqadmin doctor`, and returns it.
pub(super) fn refuse(
    state: &State,
    request: &Request<'_>,
    applicant: Applicant<'_>,
    reason: NameTaken,
) -> Refusal {
    let Applicant { broker_name, address, .. } = applicant;
    if reason != NameTaken::Starting {
        brokers::record_conflict(state, request, broker_name, &format!("{address} has no route: {reason}"));
    }
    Refusal::NameTaken { broker_name: shown(broker_name), reason }
}

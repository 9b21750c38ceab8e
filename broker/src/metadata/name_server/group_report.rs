//! Queries each name server for the Raft group that owns this broker name, and reports the group's commit progress
//! (docs/design/membership.md#who-owns-a-broker-name). It uses extra fields of QUERY_DATA_VERSION, which RocketMQ's
//! name servers ignore.

use std::time::{Duration, Instant};

use diagnostics::GROUP_STANDBYS;
use protocol::body::{Body, DataVersion};
use protocol::header::QueryDataVersionRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use raft_rules::{GroupClaim, KnownGroup, Standbys};
use remoting::RemotingClient;

use super::registrar::RegistrarParts;
use crate::config::{Config, Identity};
use crate::log::Leadership;

/// How often a leader reports new entries, and a leaderless replica polls.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval while nothing changes, or if the name server does not track groups.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// How long a name server that is down may delay the first vote of a member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a name server that is down may delay the bootstrap of a Raft group, which is not urgent.
const BOOTSTRAP_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Exchanges reports with one name server until the replica is retired. Returns at once without Raft.
pub(super) async fn run_group_reports(parts: &RegistrarParts, client: &RemotingClient, server: &str) {
    let Some(replica) = parts.log.replica() else { return };
    // A replica has a claim (its group's identity and progress) once it belongs to a group.
    if replica.claim().is_none() {
        // A bootstrapping replica must not mistake a slow DNS lookup for a name server that is down.
        parts.network.resolver().await_first_lookups(&[server]).await;
    }
    let leadership = parts.log.leadership();
    // The last claim that was reported, when, and whether the name server tracks groups.
    let mut last: Option<(Option<GroupClaim>, Instant, bool)> = None;
    let mut had_conflict = false;
    while !replica.is_retired() {
        let was_empty = replica.is_empty();
        let (claim, now) = (replica.claim(), parts.runtime.now());
        let is_leaderless = matches!(*leadership.borrow(), Leadership::Leaderless { .. });
        let is_due = last.is_none_or(|(reported, at, tracks_groups)| {
            now >= at + IDLE_INTERVAL || (tracks_groups && (reported != claim || is_leaderless))
        });
        if is_due {
            let request = group_query(&parts.config.get(), &parts.identity, claim)
                .with_ext(GROUP_STANDBYS, &standbys_text(&replica.standbys()));
            let timeout = if claim.is_some() { RESPONSE_TIMEOUT } else { BOOTSTRAP_RESPONSE_TIMEOUT };
            let response = client.call(server, request, timeout).await.ok();
            last = response.as_ref().map(|response| (claim, now, parse_known_group(response).is_some()));
            // If another group owns the broker name, poll again soon: the name may be about to pass to this one.
            let known = response.as_ref().and_then(parse_known_group).flatten();
            last.take_if(|_| known.is_some_and(|known| known.is_other_group(replica.group_identity())));
            match response.filter(|response| ResponseCode::Success == response.code) {
                Some(response) => replica.record_known_group(server, known, known_standbys(&response)),
                None => replica.record_unreachable_name_server(server),
            }
        }
        let has_conflict = replica.would_duplicate_running_group();
        if std::mem::replace(&mut had_conflict, has_conflict) != has_conflict {
            // Triggers a registration, which removes this replica from the routes or adds it again.
            parts.barrier.request();
        }
        tokio::select! {
            biased;
            // Report the first message at once: from then on no other group may take the broker name.
            () = replica.wait_for_first_message(), if was_empty => {}
            () = parts.runtime.aligned_timer().sleep(REPORT_INTERVAL) => {}
        }
    }
}

/// Builds the query for the Raft group that owns the broker name. `claim` describes this replica's own group.
pub(crate) fn group_query(
    config: &Config,
    identity: &Identity,
    claim: Option<GroupClaim>,
) -> RemotingCommand {
    let header = QueryDataVersionRequestHeader {
        broker_name: (&*identity.broker).into(),
        broker_addr: config.advertised(identity).into(),
        cluster_name: (&*identity.cluster).into(),
        broker_id: identity.broker_id,
    };
    let request = RemotingCommand::request_with(RequestCode::QueryDataVersion, &header);
    request
        .with_ext(trireme_fields::GROUP_CLAIM, &claim_text(claim))
        .with_body(DataVersion::default().encode())
}

pub(super) fn claim_text(claim: Option<GroupClaim>) -> String {
    serde_json::to_string(&claim).expect("serialization cannot fail")
}

pub(super) fn standbys_text(standbys: &Standbys) -> String {
    serde_json::to_string(standbys).expect("the keys are numbers")
}

fn known_standbys(response: &RemotingCommand) -> Standbys {
    response
        .ext_fields
        .get(GROUP_STANDBYS)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// The group in the response; `None` from a name server that does not track groups.
pub(crate) fn parse_known_group(response: &RemotingCommand) -> Option<Option<KnownGroup>> {
    serde_json::from_str(response.ext_fields.get(trireme_fields::KNOWN_GROUP)?).ok()
}

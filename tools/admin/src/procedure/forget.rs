//! `forgetBroker`: makes the name servers stop reporting a broker name as down, and drop their record of the Raft group
//! that owns it. The gRPC endpoints remove it from their routes. No message is touched.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use daemon::suggestion;
use diagnostics::{DISPLACED_BROKERS, KNOWN_GROUPS};
use protocol::body::ClusterInfo;
use protocol::header::ForgetBrokerRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use raft_rules::KnownGroup;

use super::{DRY_RUN, join_commas, order_config_warning, print_line};
use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::format_duration;
use crate::options::Opt;
use crate::session::{lost_brokers_request, parse_lost_brokers, read_body};

pub(crate) const COMMAND: Command = Command {
    name: "forgetBroker",
    about: "Forget a broker name that is permanently gone: it no longer counts as down, and another Raft group or master may take it.",
    options: &[Opt::broker_name("b", "brokerName", "the broker").required(), DRY_RUN],
    run: |ctx| Box::pin(run(ctx)),
};

struct NameServerRecord<'a> {
    name_server: &'a str,
    /// Whether the record reserves the name for a leaderless Raft group, or keeps out a new master. Otherwise it only says
    /// that the broker is down.
    is_blocking: bool,
    description: String,
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let CommandContext { session, args, out } = ctx;
    let name = args.required("b");
    let (mut records, mut others, mut failures, mut running) = (Vec::new(), Vec::new(), Vec::new(), None);
    // The name servers without a record of the name.
    let mut unaware = Vec::new();
    let name_servers = session.resolve_name_servers().await?;
    for address in &name_servers {
        let response = match session.call(address, lost_brokers_request()).await {
            Ok(response) => response,
            Err(error) => {
                failures.push(error.to_string());
                continue;
            }
        };
        let groups =
            response.ext_fields.get(KNOWN_GROUPS).and_then(|groups| serde_json::from_str(groups).ok());
        let mut groups: BTreeMap<String, KnownGroup> = groups.unwrap_or_default();
        // Replicas without a leader may be waiting for this command.
        let group = groups.remove(name).filter(|group| !group.has_leader);
        let mut lost = parse_lost_brokers(&response);
        let departure = lost
            .remove(name)
            .map(|lost| format!("It left {} ago, from {}.", format_duration(lost.ago_ms), lost.address));
        let group_text = group.map(|group| {
            let messages = if group.is_empty { "It had no message" } else { "This abandons its messages" };
            format!("It was {}, and had committed {}. {messages}.", group.identity, group.committed)
        });
        let brokers = read_body::<ClusterInfo>(address, &response)?.broker_addr_table;
        // Check only for a master: the slaves of a refused master may already be registered.
        let has_master = brokers.get(name).is_some_and(|broker| broker.broker_addrs.contains_key(&0));
        let waiting = refused_master(&response, name).filter(|_| !has_master).map(|master| {
            format!("The master at {master} gets the name. This abandons the messages of the store that owned it last.")
        });
        let is_blocking = group.is_some() || waiting.is_some();
        let registered = brokers.get(name).filter(|_| !is_blocking);
        if let Some(broker) = registered {
            running = Some((address, join_commas(broker.broker_addrs.values())));
        }
        let facts = Vec::from_iter(
            departure.filter(|_| registered.is_none()).into_iter().chain(group_text).chain(waiting),
        );
        if facts.is_empty() {
            unaware.push(address);
        } else {
            records.push(NameServerRecord {
                name_server: address,
                is_blocking,
                description: facts.join(" "),
            });
        }
        others.extend(lost.into_keys().chain(groups.into_keys()));
    }
    if running.is_some() {
        unaware.clear();
    }
    // Continue if a name server missed an earlier run of this command, and so still refuses the group that runs now.
    if let Some((address, processes)) = running.filter(|_| !records.iter().any(|record| record.is_blocking)) {
        bail!(
            "{name} is registered at {address}, with {processes}: drain it with mqadmin drainBroker, and stop it. A name server drops a \
             machine that is gone within two minutes"
        );
    }
    if !records.is_empty() {
        print_line(out, format!("Plan for {name}:"))?;
    }
    for NameServerRecord { name_server, description, .. } in &records {
        print_line(out, format!("  Name server {name_server} forgets it. {description}"))?;
    }
    if let Some(note) = order_config_warning(session, name).await {
        print_line(out, note)?;
    }
    let is_dry_run = args.has(DRY_RUN.key());
    let header = ForgetBrokerRequestHeader { broker_name: name.into() };
    let request = RemotingCommand::request_with(RequestCode::ForgetBroker, &header);
    // Also notify the name servers without a record: a gRPC endpoint may remember the name for longer than its name server.
    for address in unaware.into_iter().filter(|_| !is_dry_run) {
        let error = session.call(address, request.clone()).await.err();
        let error = error.filter(|error| !error.has_code(ResponseCode::RequestCodeNotSupported));
        failures.extend(error.map(|error| error.to_string()));
    }
    for &NameServerRecord { name_server: address, .. } in records.iter().filter(|_| !is_dry_run) {
        match session.call(address, request.clone()).await {
            Ok(_) => print_line(out, format!("{address} has forgotten {name}."))?,
            Err(error) => failures.push(error.to_string()),
        }
    }
    ensure!(
        failures.is_empty(),
        "not every name server has forgotten {name}; repeat the command: {}",
        failures.join("; ")
    );
    let end = if is_dry_run {
        "Nothing was changed.".to_owned()
    } else if records.is_empty() {
        format!(
            "No name server remembers {name}{}",
            suggestion::hint(name, others.iter().map(String::as_str))
        )
    } else {
        "Done. The keys of its ordered topics move to the other broker names.".to_owned()
    };
    print_line(out, end)
}

/// The address of a master that this name server refuses under the name.
fn refused_master(response: &RemotingCommand, name: &str) -> Option<String> {
    let refused: BTreeMap<String, String> =
        serde_json::from_str(response.ext_fields.get(DISPLACED_BROKERS)?).ok()?;
    refused.into_iter().find_map(|(address, broker_name)| (broker_name == name).then_some(address))
}

//! The multi-step commands for a broker name: `addBroker`, `drainBroker` and `forgetBroker`. Not in RocketMQ.
//!
//! Invariant: each prints its plan before it changes anything, and is stateless, so it can be rerun after an
//! interruption.

mod access;
pub(crate) mod add;
mod broadcasting;
mod broker_kind;
mod copy_step;
pub(crate) mod drain;
pub(crate) mod forget;
mod go_consumers;
mod metadata;
mod other_brokers;
mod progress;
mod queues;
mod rocketmq;
mod settings;
mod timers;

use std::fmt::Display;

use anyhow::{Context, anyhow};
use daemon::Properties;
use protocol::body::{Body, BrokerData, KVTable};
use protocol::header::GetKVListByNamespaceRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::error::AdminError;
use crate::options::Opt;
use crate::output::Output;
use crate::session::{MASTER_ID, Session, read_body};
use crate::topics::ORDER_NAMESPACE;

const BROKER: Opt = Opt::broker_name("b", "brokerName", "the broker").required();
pub(crate) const DRY_RUN: Opt = Opt::flag("", "dryRun", "show the plan, and change nothing");

/// The setting that controls whether a broker name accepts sends.
const PERMISSION_KEY: &str = "brokerPermission";

/// Prints and flushes a line. Unlike in other commands, a closed pipe is an error, because exit code 0 means that the
/// procedure is done.
fn print_line(out: &mut dyn Output, line: impl Display) -> anyhow::Result<()> {
    let printed = writeln!(out, "{line}").and_then(|()| out.flush());
    printed.map_err(|error| anyhow!("cannot print the progress ({error}): repeat the command"))
}

fn join_commas<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// The address of the broker's leader or master.
fn require_master_address(broker: &BrokerData) -> anyhow::Result<&str> {
    let address = broker.broker_addrs.get(&MASTER_ID).map(String::as_str);
    address.with_context(|| format!("{} has no leader or master now: see mqadmin doctor", broker.broker_name))
}

fn slave_addresses(broker: &BrokerData) -> impl Iterator<Item = &String> {
    broker.broker_addrs.iter().filter(|(id, _)| **id != MASTER_ID).map(|(_, address)| address)
}

/// Fetches one kind of metadata; `None` if the broker does not support the request. RocketMQ sends no body if it has no
/// entries.
///
/// RocketMQ up to 4.9.0 does not respond to unknown requests, so never send it a request that RocketMQ 5 introduced.
async fn fetch_if_supported<B: Body + Default>(
    session: &Session,
    address: &str,
    code: RequestCode,
) -> Result<Option<B>, AdminError> {
    match session.call(address, RemotingCommand::request(code)).await {
        Ok(response) if response.body.is_empty() => Ok(Some(B::default())),
        Ok(response) => read_body(address, &response).map(Some),
        Err(error) if error.has_code(ResponseCode::RequestCodeNotSupported) => Ok(None),
        Err(error) => Err(error),
    }
}

fn update_setting_request(key: &str, value: String) -> RemotingCommand {
    let body = Properties::from_iter([(key, value)]).to_text();
    RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(body)
}

/// Sets the permission of a broker name. The broker updates the name servers before it responds.
async fn set_permission(
    session: &Session,
    out: &mut dyn Output,
    address: &str,
    permission: i32,
) -> anyhow::Result<()> {
    let request = update_setting_request(PERMISSION_KEY, permission.to_string());
    let response = session.call(address, request).await;
    warn_if_not_persisted(
        out,
        address,
        response.with_context(|| format!("cannot set {PERMISSION_KEY}={permission}"))?,
    )
}

/// Prints a broker's remark that it cannot persist a changed setting.
fn warn_if_not_persisted(
    out: &mut dyn Output,
    address: &str,
    response: RemotingCommand,
) -> anyhow::Result<()> {
    let temporary = response.remark.filter(|remark| remark.contains("until the next start"));
    temporary.map_or(Ok(()), |remark| print_line(out, format!("Note: at {address}, {remark}")))
}

/// A note on the topics whose `ORDER_TOPIC_CONFIG` lists the broker name. Producers follow that list instead of the route.
async fn order_config_warning(session: &Session, name: &str) -> Option<String> {
    let header = GetKVListByNamespaceRequestHeader { namespace: ORDER_NAMESPACE.into() };
    let request = RemotingCommand::request_with(RequestCode::GetKvListByNamespace, &header);
    let mut all = session.fetch_name_server_body::<KVTable>(request).await.ok()?.table;
    all.retain(|_, conf| conf.split(';').any(|part| part.split(':').next() == Some(name)));
    (!all.is_empty()).then(|| {
        format!(
            "Note: remove {name} from the order configuration of {}, or sends fail: mqadmin updateOrderConf",
            join_commas(all.keys())
        )
    })
}

//! Resolves options that identify a broker: the user gives a name or an address, and the command gets the form that it
//! needs.
//!
//! Invariant: a value that already has that form causes no name server request.

use anyhow::{Context, bail, ensure};
use daemon::suggestion;
use protocol::body::BrokerData;
use raft_rules::{GroupView, diagnose};

use crate::doctor::formatting::one_line;
use crate::options::{Opt, ParsedArgs, ValueKind};
use crate::session::{MASTER_ID, Session, lost_brokers_request, parse_waiting_replicas, preferred_address};
use crate::warn;

/// Converts each broker option to the form that its [`ValueKind`] requires.
pub(crate) async fn resolve(
    session: &Session,
    options: &[Opt],
    mut args: ParsedArgs,
) -> anyhow::Result<ParsedArgs> {
    for option in options {
        let Some(input) = args.value(option.key()) else { continue };
        let value = match (option.kind, is_address(input)) {
            (ValueKind::BrokerName, true) => resolve_name(session, input).await?,
            (ValueKind::Broker | ValueKind::Process, false) => {
                choose_address(&find_broker(session, input).await?, option.kind)?
            }
            _ => continue,
        };
        args = args.with(option.key(), &value);
    }
    Ok(args)
}

pub(crate) fn selected_broker<'a>(options: &[Opt], args: &'a ParsedArgs) -> Option<&'a str> {
    let is_broker =
        |option: &&Opt| matches!(option.kind, ValueKind::Broker | ValueKind::BrokerName | ValueKind::Process);
    options.iter().filter(is_broker).find_map(|option| args.value(option.key()))
}

pub(crate) fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// The registered processes of a broker name.
pub(crate) async fn find_broker(session: &Session, name: &str) -> anyhow::Result<BrokerData> {
    let mut registered = session.registered_brokers().await?;
    if let Some(broker) = registered.remove(name) {
        return Ok(broker);
    }
    let views = Vec::from_iter(
        fetch_waiting_replicas(session).await.into_iter().filter(|view| view.own.broker == name),
    );
    if let Some(diagnosis) = GroupView::merge(&views).as_ref().and_then(diagnose) {
        bail!("{name} is not registered at the name server: {}", one_line(&diagnosis.to_string()));
    }
    if session.lost_brokers().await.is_ok_and(|lost| lost.contains_key(name)) {
        bail!(
            "{name} is not registered at the name server: start it, or run mqadmin forgetBroker -b {name} if it is gone for good"
        );
    }
    let hint = suggestion::hint(name, registered.keys().map(String::as_str));
    bail!("{name} is not registered at the name server: start it, or see mqadmin clusterList{hint}")
}

/// Fetches from the name server how each replica that is waiting to start sees its Raft group. They may be in no route.
pub(crate) async fn fetch_waiting_replicas(session: &Session) -> Vec<GroupView> {
    session
        .call_name_server(lost_brokers_request())
        .await
        .map(|response| parse_waiting_replicas(&response))
        .unwrap_or_default()
}

fn choose_address(broker: &BrokerData, kind: ValueKind) -> anyhow::Result<String> {
    let BrokerData { broker_name: name, broker_addrs: addresses, .. } = broker;
    ensure!(
        kind != ValueKind::Process || addresses.len() == 1,
        "this command needs one process, but {name} has {}: give one of these addresses",
        Vec::from_iter(addresses.values().cloned()).join(", ")
    );
    let address =
        preferred_address(broker).with_context(|| format!("no address of broker {name} is known"))?;
    if !addresses.contains_key(&MASTER_ID) {
        warn(&format!("{name} has no master now, so the request goes to its slave {address}"));
    }
    Ok(address)
}

/// The broker name of the process at this address.
pub(crate) async fn resolve_name(session: &Session, address: &str) -> anyhow::Result<String> {
    let registered = session.registered_brokers().await?;
    // A broker name may look like an address.
    let has_address = |broker: &BrokerData| {
        broker.broker_name == address || broker.broker_addrs.values().any(|listed| listed == address)
    };
    if let Some(broker) = registered.into_values().find(has_address) {
        return Ok(broker.broker_name);
    }
    if let Some((name, _)) =
        session.lost_brokers().await?.into_iter().find(|(_, lost)| lost.address == address)
    {
        return Ok(name);
    }
    // The address may be an alias, such as localhost. Look up the broker's configured address, not its name, which a
    // broker of another installation may share.
    let unknown = || format!("no broker is registered at {address}: see mqadmin clusterList");
    let settings = session.fetch_settings(address).await.with_context(unknown)?;
    let [host, port] = ["brokerIP1", "listenPort"].map(|key| settings.get(key).unwrap_or_default());
    session.broker_name_of_address(&format!("{host}:{port}")).await.ok().with_context(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_chooses_no_replica_for_a_command_about_one_process() {
        let broker_addrs = [(0, "h:1".to_owned()), (2, "h:2".to_owned())].into();
        let group = BrokerData { broker_addrs, ..BrokerData::default() };
        assert_eq!(choose_address(&group, ValueKind::Broker).unwrap(), "h:1");
        assert!(choose_address(&group, ValueKind::Process).unwrap_err().to_string().contains("h:1, h:2"));
    }
}

//! The configuration of every broker process, compared with the defaults and with the other processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use admin::AdminError;
use admin::console_users::Role;
use admin::overlap::ask_all;
use daemon::Properties;
use protocol::{RemotingCommand, RequestCode};
use serde::Serialize;

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::defaults::defaults;
use crate::watch::Findings;

#[derive(Debug, Serialize)]
pub(super) struct Configuration {
    /// The processes, in the order of each key's values.
    replicas: Vec<Replica>,
    keys: Vec<Key>,
    /// The processes whose values are old or missing.
    late: Late,
    /// The findings about settings, such as those that wait for a restart.
    #[serde(flatten)]
    findings: Findings,
}

#[derive(Debug, Serialize)]
struct Replica {
    broker: String,
    name: String,
    address: String,
    /// Whether it is RocketMQ's broker, whose defaults are not all ours.
    is_foreign: bool,
}

/// One key everywhere.
#[derive(Debug, PartialEq, Serialize)]
struct Key {
    name: String,
    /// `None` if it is unknown: other versions have other keys, and some defaults depend on the broker's host.
    default: Option<String>,
    /// The value in each process; `None` where a process does not have the key.
    values: Vec<Option<String>>,
    /// The default in each process: some follow from other settings.
    defaults: Vec<Option<String>>,
    /// Whether one of them has another value than its default.
    is_changed: bool,
    /// Whether they differ among each other.
    is_mixed: bool,
}

pub(super) async fn show(console: &Console, role: Role) -> Result<Configuration, ConsoleError> {
    let view = console.watched.current_cluster()?;
    let (mut replicas, mut late) = (Vec::new(), Late::default());
    for broker in &view.brokers {
        for absent in
            broker.replicas.iter().filter(|replica| replica.listed_id.is_none() && !replica.is_alive)
        {
            let name = if absent.name.is_empty() { &absent.address } else { &absent.name };
            late.note(&format!("{} {name}", broker.name), 0);
        }
        let listed = broker.replicas.iter().filter(|replica| replica.listed_id.is_some());
        replicas.extend(listed.map(|replica| Replica {
            broker: broker.name.clone(),
            name: replica.name.clone(),
            address: replica.address.clone(),
            is_foreign: replica.version.starts_with('V'),
        }));
    }
    let asked = replicas
        .iter()
        .map(|replica| (replica.address.clone(), format!("{} {}", replica.broker, replica.name)));
    let answers = ask_all(asked, |(address, name)| async move {
        let mut late = Late::default();
        let configuration = configuration_at(console, &address);
        let answer =
            console.answers.configurations.ask(&name, &address, Some(configuration), &mut late).await;
        (answer.unwrap_or_default(), late)
    });
    let (answers, all_late): (Vec<Arc<Properties>>, Vec<Late>) = answers.await.into_iter().unzip();
    all_late.iter().for_each(|one| late.extend(one));
    let all = replicas.iter().zip(&answers);
    let defaults: Vec<Properties> = all.map(|(replica, values)| defaults(&replica.address, values)).collect();
    let findings =
        console.watched.checkup.read().as_ref().map(|checkup| checkup.of_settings(role)).unwrap_or_default();
    Ok(Configuration { replicas, keys: keys(&answers, &defaults), late, findings })
}

pub(super) async fn configuration_at(console: &Console, address: &str) -> Result<Properties, AdminError> {
    let answer = console.session.ask(address, RemotingCommand::request(RequestCode::GetBrokerConfig)).await?;
    // A configuration that cannot be parsed is shown as a broker without values.
    Ok(Properties::parse_bytes(&answer.body).unwrap_or_default())
}

fn keys(all: &[Arc<Properties>], defaults: &[Properties]) -> Vec<Key> {
    let mut table: BTreeMap<&str, Vec<Option<String>>> = BTreeMap::new();
    for (place, one) in all.iter().enumerate() {
        for (name, value) in one.iter() {
            table.entry(name).or_insert_with(|| vec![None; all.len()])[place] = Some(value.to_owned());
        }
    }
    let key = |(name, values): (&str, Vec<Option<String>>)| {
        let defaults: Vec<_> =
            defaults.iter().map(|defaults| defaults.get(name).map(str::to_owned)).collect();
        let present = || values.iter().flatten();
        Key {
            name: name.to_owned(),
            is_changed: values
                .iter()
                .zip(&defaults)
                .any(|pair| matches!(pair, (Some(value), Some(default)) if value != default)),
            is_mixed: present().any(|value| Some(value) != present().next()),
            default: defaults.iter().flatten().next().cloned(),
            defaults,
            values,
        }
    };
    table.into_iter().map(key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_changed_and_what_differs_are_two_things() {
        let parse = |text: &str| Arc::new(Properties::parse(text).unwrap());
        let all = [parse("a=1\nb=2\nc=3\n"), parse("a=1\nb=4\n")];
        let keys = keys(&all, &[(); 2].map(|()| Properties::parse("a=0\nb=2\n").unwrap()));
        let marks: Vec<_> =
            keys.iter().map(|key| (key.name.as_str(), key.is_changed, key.is_mixed)).collect();
        assert_eq!(marks, [("a", true, false), ("b", true, true), ("c", false, false)]);
        assert_eq!(keys[2].values, [Some("3".to_owned()), None]);
    }
}

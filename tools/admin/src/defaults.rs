//! What a command line may leave out: the name server and the cluster.
//!
//! Always true: no default chooses the brokers at which a command deletes something, except for `applyResources --prune`.

use anyhow::bail;

use crate::call::Command;
use crate::command::one_request::{CLEAN_EXPIRED_CQ, CLEAN_UNUSED_TOPIC, DELETE_EXPIRED_COMMIT_LOG};
use crate::home::Home;
use crate::options::Given;
use crate::session::{NAME_SERVERS_VARIABLE, Session};

/// The name server of a command that gets none from `-n`, the environment or its [`Home`].
const NAME_SERVER: &str = "127.0.0.1:9876";

/// Without `-b` and `-c` these delete at every broker that the name server knows.
const EVERYWHERE: [&Command; 3] = [&CLEAN_EXPIRED_CQ, &CLEAN_UNUSED_TOPIC, &DELETE_EXPIRED_COMMIT_LOG];

/// The name server to use because the command line and the environment name none.
pub(crate) fn name_server<'a>(command: &Command, given: &Given, home: &'a Home) -> Option<&'a str> {
    let is_named =
        given.has("n") || std::env::var(NAME_SERVERS_VARIABLE).is_ok_and(|value| !value.trim().is_empty());
    let is_everywhere =
        EVERYWHERE.iter().any(|one| one.name == command.name) && !given.has("b") && !given.has("c");
    (!is_named && !is_everywhere).then(|| home.name_servers().unwrap_or(NAME_SERVER))
}

/// The options with the only cluster, where the command needs a cluster and may take that.
pub(crate) async fn with_cluster(
    session: &Session,
    command: &Command,
    given: &Given,
) -> anyhow::Result<Given> {
    let Some(key) = given.lacks_cluster(command.options) else { return Ok(given.clone()) };
    let mut clusters = Vec::from_iter(session.registered().await?.into_values().map(|broker| broker.cluster));
    // A cluster that is down may be the one that is meant.
    let absent = session.lost_brokers().await?.into_values().filter(|lost| !lost.is_replaced);
    clusters.extend(absent.map(|lost| lost.cluster));
    clusters.sort();
    clusters.dedup();
    match &clusters[..] {
        [only] => Ok(given.with(key, only)),
        [] => bail!("no broker is registered at the name server: start one, and check its namesrvAddr"),
        _ => bail!("the name server knows the clusters {}: choose one with -{key}", clusters.join(", ")),
    }
}

//! `raftStatus`: each replica's view of its Raft group. Trireme only.
//!
//! A replica's `rank` is its suitability as leader, and `needs` the operator action that it waits for. One "on probation"
//! does not vote, because it has not caught up since a power loss.

use std::collections::{BTreeSet, VecDeque};

use anyhow::Context;
use protocol::body::RaftStatusBody;
use protocol::{RemotingCommand, RequestCode};
use raft_rules::{GroupView, diagnose};

use crate::broker_options::fetch_waiting_replicas;
use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::one_line;
use crate::error::AdminError;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::peer_address::is_member_address;
use crate::session::Session;

pub(crate) const COMMAND: Command = Command {
    name: "raftStatus",
    about: "Show the replicas of a Raft group: role, term, log position and lag.",
    options: &[
        Opt::broker("b", "brokerAddr", "as this replica sees it").required_unless_alternative(),
        Opt::value("c", "clusterName", "every replica of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::flag("", "short", "print one line for each replica"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let mut failed = None;
    let mut unresponsive = Vec::new();
    let mut responding = BTreeSet::new();
    let mut addresses = VecDeque::from(replicas(&ctx).await?);
    let mut known: BTreeSet<String> = addresses.iter().cloned().collect();
    let is_short = ctx.args.has("short");
    let gap = if is_short { "" } else { "\n" };
    if is_short {
        ctx.out
            .heading(&columns(["#Group", "#Replica", "#Address", "#Leader", "#Term", "#Applied", "#Role"]))?;
    }
    while let Some(address) = addresses.pop_front() {
        let request = RemotingCommand::request(RequestCode::RaftStatus);
        match ctx.session.fetch_body::<RaftStatusBody>(&address, request).await {
            Ok(status) => {
                // Skip a duplicate: a standby (non-voting replica) may be reached by its registered address and by its host name.
                if !responding.insert((status.group.clone(), status.node.clone())) && status.is_standby() {
                    continue;
                }
                if !ctx.args.has("b") {
                    let standbys = status.standby_addresses().map(str::to_owned);
                    addresses.extend(standbys.filter(|standby| known.insert(standby.clone())));
                    if is_short {
                        // The name servers drop a replica that is down. The long form shows it among the peers.
                        let members =
                            status.peers.iter().filter(|peer| peer.alive == "no" && !peer.is_standby);
                        unresponsive.extend(members.map(|peer| (status.group.clone(), peer.clone())));
                    }
                }
                let json = JsonObject::from_body(&status).text("brokerAddr", &address);
                let text = if is_short { line(&address, &status) } else { text(&address, &status) };
                ctx.out.show(&text, json)?;
            }
            Err(AdminError::Refused { .. })
                if !ctx.args.has("b") && is_classic(ctx.session, &address).await =>
            {
                ctx.out.heading(&format!("#Broker\t{address} is not in a Raft group\n{gap}"))?;
            }
            // Continue: when one replica is unresponsive, the others' views matter most.
            Err(error) => {
                let reported = fetch_waiting_replicas(ctx.session).await;
                let diagnosis = reported.iter().find(|view| view.own.address == address).and_then(diagnose);
                let state = match diagnosis.map(|diagnosis| one_line(&diagnosis.to_string())) {
                    Some(diagnosis) if is_short => format!("waits: {diagnosis}"),
                    Some(diagnosis) => format!("waits\n#Needs\t{diagnosis}"),
                    None => format!("no answer: {error}"),
                };
                if is_short {
                    write!(ctx.out, "{}", columns(["-", "-", &address, "-", "-", "-", &state]))?;
                } else {
                    writeln!(ctx.out, "#Replica\t{address}\t{state}\n")?;
                }
                failed = Some(error);
            }
        }
    }
    unresponsive.retain(|(group, peer)| !responding.contains(&(group.clone(), peer.node.clone())));
    for (group, peer) in
        unresponsive.iter().filter(|(_, peer)| !known.iter().any(|address| is_member_address(peer, address)))
    {
        let address = or_none(&peer.broker_address);
        ctx.out.heading(&columns([
            group,
            &peer.node,
            address,
            "-",
            "-",
            "-",
            "does not respond to its leader",
        ]))?;
    }
    failed.map_or(Ok(()), |error| Err(error).context("not every replica responded"))
}

/// The selected addresses, plus those of replicas that are waiting to start and in no route.
async fn replicas(ctx: &CommandContext<'_>) -> anyhow::Result<Vec<String>> {
    let listed = ctx.brokers().await;
    if ctx.args.has("b") {
        return listed;
    }
    let is_in_cluster = |view: &GroupView| ctx.args.value("c") == Some(view.own.cluster.as_str());
    let mut unlisted = Vec::from_iter(
        fetch_waiting_replicas(ctx.session)
            .await
            .into_iter()
            .filter(is_in_cluster)
            .map(|view| view.own.address),
    );
    let listed = if unlisted.is_empty() { listed? } else { listed.unwrap_or_default() };
    unlisted.retain(|address| !listed.contains(address));
    Ok([listed, unlisted].concat())
}

async fn is_classic(session: &Session, address: &str) -> bool {
    session
        .fetch_settings(address)
        .await
        .is_ok_and(|settings| settings.get("enableDLegerCommitLog") == Some("false"))
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}

fn role(status: &RaftStatusBody) -> String {
    let serves = if status.ready { ", serves" } else { "" };
    let probation = if status.on_probation { ", on probation" } else { "" };
    format!("{}{serves}{probation}", status.role)
}

fn columns([group, replica, address, leader, term, applied, role]: [&str; 7]) -> String {
    format!("{group:<16} {replica:<8} {address:<22} {leader:<7} {term:>6} {applied:>12}  {role}\n")
}

/// The row for `--short`. It omits a healthy `state`.
fn line(address: &str, status: &RaftStatusBody) -> String {
    let mut role = role(status);
    if !matches!(status.state.as_str(), "" | "unchecked" | "consistent") {
        role += &format!(", {}", status.state);
    }
    if !status.needs.is_empty() {
        role += &format!(": {}", one_line(&status.needs));
    }
    let term = status.term.to_string();
    let applied = status.applied.to_string();
    columns([&status.group, &status.node, address, or_none(&status.leader), &term, &applied, &role])
}

fn text(address: &str, status: &RaftStatusBody) -> String {
    let mut text = format!("#Replica\t{} ({address})\n#Group\t{}\n", status.node, status.group);
    text +=
        &format!("#Role\t{}\n#Leader\t{}\n#Term\t{}\n", role(status), or_none(&status.leader), status.term);
    match (status.rank.as_str(), status.obstacle.as_str()) {
        ("", _) => {}
        (rank, "") => text += &format!("#Rank\t{rank}\n"),
        (rank, obstacle) => text += &format!("#Rank\t{rank}: {obstacle}\n"),
    }
    if status.group_version > 0 {
        text += &format!(
            "#GroupVersion\t{}, this replica supports {}\n",
            status.group_version, status.group_version_max
        );
    }
    if status.is_standby() {
        let seconds = |millis: i64| format!("{:.2} s", millis as f64 / 1_000.0);
        let lag = if status.lag_millis < 0 { "unknown".to_owned() } else { seconds(status.lag_millis) };
        text +=
            &format!("#Lag\t{lag}, last heard from a leader {} ago\n", seconds(status.leader_silence_millis));
    }
    if !status.needs.is_empty() {
        text += &format!("#Needs\t{}\n", status.needs);
    }
    text += &format!(
        "#Index\tlast {}, committed {}, applied {}\n",
        status.last, status.committed, status.applied
    );
    text += &format!(
        "#Position\tfirst {}, last {}, applied {}\n",
        status.first_position, status.last_position, status.applied_position
    );
    if !status.state.is_empty() {
        text += &format!("#State\t{}", status.state);
        if !status.digest.is_empty() {
            text += &format!(", digest {} at index {}", status.digest, status.digest_index);
        }
        text += &format!(", rebuilds {}\n", status.rebuilds);
    }
    text += &format!(
        "{:<16}  {:<22}  {:<22}  {:<8} {:<8} {:>16} {:>16}\n",
        "#Node", "#RaftAddr", "#BrokerAddr", "#Votes", "#Alive", "#Matched", "#Behind"
    );
    for peer in &status.peers {
        let (matched, lag) = match peer.matched {
            0.. => (peer.matched.to_string(), (status.last - peer.matched).max(0).to_string()),
            _ => ("-".to_owned(), "-".to_owned()),
        };
        text += &format!(
            "{:<16}  {:<22}  {:<22}  {:<8} {:<8} {matched:>16} {lag:>16}\n",
            peer.node,
            peer.address,
            or_none(&peer.broker_address),
            match (peer.is_voter, peer.is_standby) {
                (true, _) => "yes",
                (false, true) => "standby",
                (false, false) => "no",
            },
            if peer.alive.is_empty() { "-" } else { &peer.alive },
        );
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use protocol::body::RaftPeerStatus;

    use super::*;

    #[test]
    fn every_peer_has_a_line_with_its_lag() {
        let peer = |node: &str, matched, is_voter| RaftPeerStatus {
            address: format!("{node}:40911"),
            broker_address: String::new(),
            is_voter,
            matched,
            node: node.to_owned(),
            alive: if matched < 0 { "no" } else { "yes" }.to_owned(),
            ..RaftPeerStatus::default()
        };
        let status = RaftStatusBody {
            group: "broker-a".to_owned(),
            node: "n0".to_owned(),
            role: "LEADER".to_owned(),
            leader: "n0".to_owned(),
            ready: true,
            term: 3,
            group_version: 1,
            group_version_max: 2,
            last: 10,
            committed: 9,
            applied: 9,
            last_position: 1000,
            applied_position: 900,
            peers: vec![peer("n0", 10, true), peer("n1", 8, true), peer("n2", -1, false)],
            ..RaftStatusBody::default()
        };
        let expected = "\
#Replica\tn0 (h:1)
#Group\tbroker-a
#Role\tLEADER, serves
#Leader\tn0
#Term\t3
#GroupVersion\t1, this replica supports 2
#Index\tlast 10, committed 9, applied 9
#Position\tfirst 0, last 1000, applied 900
#Node             #RaftAddr               #BrokerAddr             #Votes   #Alive           #Matched          #Behind
n0                n0:40911                none                    yes      yes                    10                0
n1                n1:40911                none                    yes      yes                     8                2
n2                n2:40911                none                    no       no                      -                -

";
        assert_eq!(text("h:1", &status), expected);
    }

    #[test]
    fn the_short_form_names_a_state_only_if_it_needs_attention() {
        let status = |state: &str| RaftStatusBody {
            group: "broker-a".to_owned(),
            node: "n1".to_owned(),
            role: "FOLLOWER".to_owned(),
            state: state.to_owned(),
            term: 3,
            applied: 9,
            ..RaftStatusBody::default()
        };
        let expected =
            "broker-a         n1       h:1                    none         3            9  FOLLOWER";
        assert_eq!(line("h:1", &status("consistent")), format!("{expected}\n"));
        assert_eq!(line("h:1", &status("diverged")), format!("{expected}, diverged\n"));
    }

    #[test]
    fn a_standby_shows_its_own_lag_in_seconds() {
        let (role, lag_millis, leader_silence_millis) = ("STANDBY".to_owned(), 61_250, 40);
        let status = RaftStatusBody { role, lag_millis, leader_silence_millis, ..RaftStatusBody::default() };
        assert!(text("h:1", &status).contains("#Lag\t61.25 s, last heard from a leader 0.04 s ago\n"));
    }
}

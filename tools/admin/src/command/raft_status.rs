//! `raftStatus`: how every replica of a Raft group sees it. Trireme's own.

use std::collections::{BTreeSet, VecDeque};

use anyhow::Context;
use protocol::body::RaftStatusBody;
use protocol::{RemotingCommand, RequestCode};
use raft_rules::{GroupView, diagnose};

use crate::broker_options::waiting;
use crate::call::{Call, Command};
use crate::doctor::words::one_line;
use crate::error::AdminError;
use crate::options::Opt;
use crate::output::Shown;
use crate::session::Session;

pub(crate) const COMMAND: Command = Command {
    name: "raftStatus",
    about: "Show the replicas of a Raft group: role, term, log position and lag.",
    options: &[
        Opt::broker("b", "brokerAddr", "as this replica sees it").one_of(),
        Opt::value("c", "clusterName", "every replica of this cluster").one_of().or_only_cluster(),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let mut failed = None;
    let mut addresses = VecDeque::from(replicas(&call).await?);
    let mut known: BTreeSet<String> = addresses.iter().cloned().collect();
    while let Some(address) = addresses.pop_front() {
        let request = RemotingCommand::request(RequestCode::RaftStatus);
        match call.session.body_of::<RaftStatusBody>(&address, request).await {
            Ok(status) => {
                if !call.given.has("b") {
                    let standbys = status.standby_addresses().map(str::to_owned);
                    addresses.extend(standbys.filter(|standby| known.insert(standby.clone())));
                }
                let shown = Shown::body(&status).text("brokerAddr", &address);
                call.out.show(&text(&address, &status), shown)?;
            }
            Err(AdminError::Refused { .. })
                if !call.given.has("b") && is_classic(call.session, &address).await =>
            {
                call.out.heading(&format!("#Broker\t{address} is not in a Raft group\n\n"))?;
            }
            // When one replica does not answer, the operator needs the others' view most.
            Err(error) => {
                let reported = waiting(call.session).await;
                match reported.iter().find(|view| view.own.address == address).and_then(diagnose) {
                    Some(needs) => writeln!(
                        call.out,
                        "#Replica\t{address}\twaits\n#Needs\t{}\n",
                        one_line(&needs.to_string())
                    )?,
                    None => writeln!(call.out, "#Replica\t{address}\tno answer: {error}\n")?,
                }
                failed = Some(error);
            }
        }
    }
    failed.map_or(Ok(()), |error| Err(error).context("not every replica responded"))
}

/// The addresses that the options name, with those of the replicas that wait and are in no route.
async fn replicas(call: &Call<'_>) -> anyhow::Result<Vec<String>> {
    let listed = call.brokers().await;
    if call.given.has("b") {
        return listed;
    }
    let is_meant = |view: &GroupView| call.given.value("c") == Some(view.own.cluster.as_str());
    let mut unlisted =
        Vec::from_iter(waiting(call.session).await.into_iter().filter(is_meant).map(|view| view.own.address));
    let listed = if unlisted.is_empty() { listed? } else { listed.unwrap_or_default() };
    unlisted.retain(|address| !listed.contains(address));
    Ok([listed, unlisted].concat())
}

async fn is_classic(session: &Session, address: &str) -> bool {
    session
        .settings_of(address)
        .await
        .is_ok_and(|settings| settings.get("enableDLegerCommitLog") == Some("false"))
}

fn text(address: &str, status: &RaftStatusBody) -> String {
    let or_none = |text: &str| if text.is_empty() { "none".to_owned() } else { text.to_owned() };
    let mut text = format!("#Replica\t{} ({address})\n#Group\t{}\n", status.node, status.group);
    text += &format!(
        "#Role\t{}{}{}\n#Leader\t{}\n#Term\t{}\n",
        status.role,
        if status.ready { ", serves" } else { "" },
        if status.on_probation { ", on probation" } else { "" },
        or_none(&status.leader),
        status.term
    );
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
        let (matched, behind) = match peer.matched {
            0.. => (peer.matched.to_string(), (status.last - peer.matched).max(0).to_string()),
            _ => ("-".to_owned(), "-".to_owned()),
        };
        text += &format!(
            "{:<16}  {:<22}  {:<22}  {:<8} {:<8} {matched:>16} {behind:>16}\n",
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
    fn every_peer_has_a_line_with_how_far_it_is_behind() {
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
    fn a_standby_shows_its_own_lag_in_seconds() {
        let (role, lag_millis, leader_silence_millis) = ("STANDBY".to_owned(), 61_250, 40);
        let status = RaftStatusBody { role, lag_millis, leader_silence_millis, ..RaftStatusBody::default() };
        assert!(text("h:1", &status).contains("#Lag\t61.25 s, last heard from a leader 0.04 s ago\n"));
    }
}

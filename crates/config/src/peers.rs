//! Parses `dLegerPeers`, the list of a Raft group's replicas, and detects common mistakes in it.
//!
//! Invariant: an accepted list names every replica that the operator wrote down. A typo that drops one would create a
//! smaller group, with fewer copies than the operator expects, so it fails startup.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use daemon::Properties;

pub(super) const PEERS: &str = "dLegerPeers";
/// The keys that make a broker a replica, as DLedger spells them.
const KEYS: [&str; 4] = ["enableDLegerCommitLog", "dLegerGroup", PEERS, "dLegerSelfId"];
const EXPECTED_FORMAT: &str = "n0-host:port;n1-host:port;n2-host:port";

/// One replica of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftPeer {
    /// The replica's id, such as `n0`.
    pub id: String,
    /// The address of its Raft port.
    pub address: String,
}

/// The number of a replica: the digits in its name, as in `n0`.
pub fn parse_node_id(id: &str) -> Option<u64> {
    let digits: String = id.chars().skip_while(|c| !c.is_ascii_digit()).collect();
    digits.parse().ok()
}

/// The error names the correct form.
pub(super) fn parse(text: &str) -> Result<Vec<RaftPeer>, String> {
    let words: Vec<&str> = text.split(';').map(str::trim).filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        return Err(EXPECTED_FORMAT.to_owned());
    }
    let mut peers = Vec::new();
    for word in words {
        peers.push(parse_peer(word).ok_or_else(|| advice(text, word))?);
    }
    let (mut numbers, mut addresses) = (BTreeMap::new(), BTreeMap::new());
    for peer in &peers {
        let Some(number) = parse_node_id(&peer.id) else {
            return Err(format!("a number in each id, as in {EXPECTED_FORMAT}; {} has none", peer.id));
        };
        if let Some(other) = numbers.insert(number, &peer.id) {
            return Err(format!(
                "a unique number for each replica, as in {EXPECTED_FORMAT}; {other} and {} have the same",
                peer.id
            ));
        }
        if let Some(other) = addresses.insert(normalize_address(&peer.address), &peer.id) {
            return Err(format!("a unique address for each replica; {other} and {} share one", peer.id));
        }
    }
    Ok(peers)
}

/// `n0-host:port`; a host may itself contain dashes.
fn parse_peer(word: &str) -> Option<RaftPeer> {
    let (id, address) = word.split_once('-')?;
    let (id, address) = (id.trim(), address.trim());
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    let is_id = !id.is_empty() && id.chars().all(is_part_of_name);
    let is_valid = is_id && is_host(host, address) && port > 0;
    is_valid.then(|| RaftPeer { id: id.to_owned(), address: address.to_owned() })
}

/// Whether this is a single host, not several replicas run together. The name is resolved only on connecting.
fn is_host(host: &str, address: &str) -> bool {
    let is_name = !host.is_empty() && host.chars().all(is_part_of_name);
    is_name || super::identity::parse_ip(host).is_some() || address.parse::<SocketAddr>().is_ok()
}

fn is_part_of_name(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '.' | '-' | '_')
}

fn normalize_address(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = super::identity::parse_ip(host).map_or_else(|| host.to_lowercase(), |ip| ip.to_string());
    (host, port.parse().unwrap_or_default())
}

/// The correction for `word`, which does not parse as a replica.
fn advice(text: &str, word: &str) -> String {
    let separated: String = text.chars().map(|c| if is_part_of_list(c) { c } else { ';' }).collect();
    let parts = separated.split(';').filter(|part| !part.is_empty());
    let corrected = parts.collect::<Vec<_>>().join(";");
    if corrected != text && is_valid_list(&corrected) {
        return format!("semicolons between the replicas: {corrected}");
    }
    let has_port = word.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if !has_port && parse_peer(&format!("{word}:1")).is_some() {
        return format!("{word}:port, as in {EXPECTED_FORMAT}");
    }
    format!("{EXPECTED_FORMAT}; {word} does not have this form")
}

fn is_valid_list(text: &str) -> bool {
    text.split(';').all(|word| parse_peer(word).is_some())
}

fn is_part_of_list(c: char) -> bool {
    is_part_of_name(c) || matches!(c, ':' | '[' | ']' | '%')
}

/// The mistakes in the keys of a replica: the key as written, its value, and the correction.
pub(super) fn find_typos(file: &Properties, is_replica: bool) -> Vec<(String, String, String)> {
    let mut found = Vec::new();
    for (key, value) in file.iter() {
        let intended =
            KEYS.into_iter().find(|known| normalize_key(known) == normalize_key(key) && *known != key);
        let is_off = value.trim().eq_ignore_ascii_case("false");
        if let Some(intended) = intended.filter(|intended| file.get(intended).is_none() && !is_off) {
            found.push((
                key.to_owned(),
                value.to_owned(),
                format!("the key {intended}, as RocketMQ spells it"),
            ));
        }
        // A list over several lines without a backslash at their ends: the next replica is parsed as a key.
        if is_replica && key.contains('-') && parse(&format!("{key}:{value}")).is_ok() {
            let allowed = format!("replicas only in {PEERS}, all in one line: {EXPECTED_FORMAT}");
            found.push((key.to_owned(), value.to_owned(), allowed));
        }
    }
    if is_replica && let Some(lost) = overwritten_peer(file) {
        let allowed =
            format!("one line for all replicas; only the last line counts, and it is missing {lost}");
        found.push((PEERS.to_owned(), file.get(PEERS).unwrap_or_default().to_owned(), allowed));
    }
    found
}

/// A replica that is only in an earlier `dLegerPeers` line, which the last one overrides.
fn overwritten_peer(file: &Properties) -> Option<String> {
    let effective = parse(file.get(PEERS)?).ok()?;
    let earlier = file.overwritten(PEERS).iter().filter_map(|text| parse(text).ok()).flatten();
    earlier.map(|peer| peer.id).find(|id| effective.iter().all(|peer| peer.id != *id))
}

/// Normalizes a key for comparison. RocketMQ's keys spell DLedger without its second d, which invites typos.
fn normalize_key(key: &str) -> String {
    let letters = key.chars().filter(|c| c.is_alphanumeric());
    letters.collect::<String>().to_lowercase().replace("dledger", "dleger")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "n0-127.0.0.1:43911;n1-127.0.0.1:43912;n2-127.0.0.1:43913";

    fn ids(text: &str) -> Result<Vec<String>, String> {
        parse(text).map(|peers| peers.into_iter().map(|peer| peer.id).collect())
    }

    #[test]
    fn what_rocketmq_takes_for_a_list_is_one() {
        let lists = [
            PLAIN.to_owned(),
            format!("{PLAIN};"),
            format!(" {} ; ", PLAIN.replace(';', " ; ")),
            "n0-my-host:1;n1-Broker_b.mq.svc:1;n2-[::1]:1".to_owned(),
            "n0 - a:1; n1 - b:1;; n2 - c:1".to_owned(),
            "broker0-10.1:1;broker1-a:1;broker12-b:65535".to_owned(),
        ];
        for list in lists {
            assert_eq!(ids(&list).map(|ids| ids.len()), Ok(3), "{list}");
        }
        assert_eq!(ids("n0-a:1"), Ok(vec!["n0".to_owned()]), "a group of one is meant");
        assert_eq!(parse("n1-my-host:7").unwrap()[0].address, "my-host:7");
    }

    #[test]
    fn a_list_with_another_separator_is_refused_with_the_right_one() {
        for separator in [",", ", ", " ", "|", "/", "\t", "、", "，", "；", " und ", "&", "\n", ",;"] {
            let error = parse(&PLAIN.replace(';', separator)).unwrap_err();
            let names_correction = error.contains(PLAIN) || separator == " und ";
            assert!(names_correction, "{separator:?}: {error}");
        }
        let one = parse("n0-a:1,n1-b:2;n2-c:3").unwrap_err();
        assert!(one.ends_with("n0-a:1;n1-b:2;n2-c:3"), "{one}");
    }

    #[test]
    fn a_list_that_would_make_a_smaller_group_is_refused_with_what_is_wrong() {
        for (list, part) in [
            ("", EXPECTED_FORMAT),
            (" ; ", EXPECTED_FORMAT),
            ("n0-a:1;n1-b;n2-c:1", "n1-b:port"),
            ("n0-a:1;n1-b:;n2-c:1", "n1-b:"),
            ("n0-a:1;n1-b:0", "n1-b:0"),
            ("n0-a:1;n1-b:70000", "n1-b:70000"),
            ("n0-a:1;b:2", "b:2"),
            ("n0-a:1;n0-b:1", "n0 and n0"),
            ("n0-a:1;m0-b:1", "n0 and m0"),
            ("n1-a:1;n01-b:1", "n1 and n01"),
            ("n0-a:1;nx-b:1", "nx has none"),
            ("n0-a:1;n1-a:1", "n0 and n1 share"),
            ("n0-a:1;n1-A:01", "n0 and n1 share"),
            ("n0-a:1n1-b:1", "n0-a:1n1-b:1"),
            ("-a:1", "-a:1"),
            ("n0-:1", "n0-:1"),
        ] {
            let error = parse(list).unwrap_err();
            assert!(error.contains(part) && !error.contains('\n'), "{list}: {error}");
        }
    }

    #[test]
    fn a_list_over_several_lines_and_mistyped_keys_are_found() {
        let keys = |text: &str| {
            let file = Properties::parse(text).unwrap();
            find_typos(&file, true).into_iter().map(|(key, ..)| key).collect::<Vec<_>>()
        };
        assert_eq!(keys("dLegerPeers=n0-a:1;\nn1-b:2;\nn2-c:3\n"), ["n1-b", "n2-c"]);
        assert_eq!(keys("dLegerPeers=n0-a:1;\\\n  n1-b:2;\\\n  n2-c:3\n"), [""; 0]);
        assert_eq!(keys("dLegerPeers=n0-a:1\ndLegerPeers=n1-b:2\n"), ["dLegerPeers"]);
        assert_eq!(keys("dLegerPeers=n0-a:1\ndLegerPeers=n0-b:2;n1-b:3\n"), [""; 0], "the last one counts");
        assert_eq!(
            keys("enableDLedgerCommitLog=true\ndledgerPeers=x\n"),
            ["dledgerPeers", "enableDLedgerCommitLog"]
        );
        assert_eq!(keys("enableDLedgerCommitLog=false\nlistenPort=1\n"), [""; 0]);
        assert_eq!(keys("dLedgerPeers=x\ndLegerPeers=n0-a:1\n"), [""; 0], "who writes both is understood");
    }
}

//! The advice for a leader whose messages are stored slowly.

use std::assert_matches;

use super::*;

/// The advised transfers when the three replicas have these ranks. A replica without one is down.
fn transfers(ranks: [&str; 3], change: impl FnOnce(&mut BrokerSnapshot)) -> Vec<String> {
    let found = findings(|broker| {
        diagnostics(broker).disk.median_put_ms = 500;
        for (number, rank) in ranks.into_iter().enumerate().rev() {
            rank.clone_into(&mut status(broker, number).rank);
            if rank.is_empty() {
                broker.processes.remove(number);
                "no".clone_into(&mut status(broker, 0).peers[number].alive);
            }
        }
        change(broker);
    });
    assert!(found.iter().any(|finding| finding.rule == "disk-slow"), "{found:?}");
    let commands = found.into_iter().flat_map(|finding| finding.commands);
    commands.filter(|command| command.contains("transferLeader")).collect()
}

#[test]
fn the_advice_names_the_replica_of_the_highest_rank() {
    let advised = transfers(["healthy", "healthy", "preferred"], |_| {});
    assert_matches!(&advised[..], [command] if command.contains("-b n0:1 -i n2"), "{advised:?}");
}

#[test]
fn no_transfer_is_advised_that_would_not_help() {
    for ranks in [
        ["healthy", "unhealthy", ""],
        ["unhealthy", "healthy", ""],
        ["unhealthy", "unhealthy", "healthy"],
        ["preferred", "healthy", "healthy"],
    ] {
        assert_eq!(transfers(ranks, |_| {}), [""; 0], "{ranks:?}");
    }
    let slow_follower = |broker: &mut BrokerSnapshot| {
        broker.processes[1].diagnostics.as_mut().unwrap().disk.slow_seconds = 30
    };
    assert_eq!(transfers(["healthy"; 3], slow_follower), [""; 0]);
}

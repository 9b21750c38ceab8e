//! The rules about messages that wait or do not arrive.

use diagnostics::{LateCommit, OpenTransactions};

use super::*;

#[test]
fn late_commits_at_any_replica_are_one_finding_whose_command_delivers_each_once() {
    let found = |ago_ms| {
        findings(|broker| {
            for (process, offset_id) in broker.processes.iter_mut().zip(["A1", "B2", "B2"]) {
                let (id, topic) = (format!("id-{offset_id}"), "orders".to_owned());
                let commit = LateCommit { id, topic, offset_id: offset_id.to_owned(), ago_ms };
                process.diagnostics.as_mut().unwrap().late_commits.push(commit);
            }
        })
    };
    for (ago_ms, severity) in [(5_000, Warning), (7_200_000, Note)] {
        let [finding] = &found(ago_ms)[..] else { panic!("one finding") };
        assert_eq!((finding.severity, finding.rule), (severity, "late-commits"));
        assert!(finding.commands[0].ends_with("-t orders -i B2,A1 -s true"), "{:?}", finding.commands);
    }
}

#[test]
fn a_queue_at_the_limit_of_unacknowledged_messages_is_no_stuck_consumer() {
    let found = |reached_limit| {
        fired_rules(|broker| {
            set_lag(broker, QueueLag { reached_limit, ..lagging_queue(90_000, 90_000) }, (0, 0))
        })
    };
    assert_eq!(found(Some(1_000_000)), [(Error, "unacknowledged-limit")]);
    assert_eq!(found(None)[0].1, "consumer-stuck");
}

#[test]
fn a_group_that_has_used_up_its_share_of_the_memory_is_no_stuck_consumer() {
    let queue = || QueueLag { used_share: Some(503_000), ..lagging_queue(90_000, 90_000) };
    assert_eq!(fired_rules(|broker| set_lag(broker, queue(), (0, 0))), [(Error, "unacknowledged-limit")]);
}

#[test]
fn the_group_that_has_lost_its_consumers_last_comes_first() {
    let found = findings(|broker| {
        let metadata = broker.metadata.as_mut().unwrap();
        for (group, ms) in [("abandoned", 900_000), ("new", 30_000), ("older", 60_000)] {
            metadata
                .groups
                .subscription_group_table
                .insert(group.to_owned(), SubscriptionGroupConfig::new(group));
            let (group, topic, queues) = (group.to_owned(), "orders".to_owned(), vec![lagging_queue(ms, ms)]);
            metadata.messages.progress.push(GroupProgress {
                group,
                topic,
                queues,
                lag: 5_000,
                ..GroupProgress::default()
            });
        }
    });
    let groups = Vec::from_iter(found.iter().filter_map(|finding| finding.group.as_deref()));
    assert_eq!(groups, ["new", "older", "abandoned"]);
}

#[test]
fn open_transactions_without_a_producer_name_the_clients_that_reconnect_late() {
    let found = findings(|broker| {
        let open = OpenTransactions { count: 1, age_ms: 60_000, ..OpenTransactions::default() };
        broker.metadata.as_mut().unwrap().messages.transactions.push(open);
    });
    let [finding] = &found[..] else { panic!("one finding: {found:?}") };
    assert_eq!((finding.severity, finding.rule), (Warning, "open-transactions"));
    assert!(finding.evidence[0].contains("Go and Python") && finding.advice.contains("restart"), "{finding}");
}

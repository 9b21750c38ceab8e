//! Tests the rules on hand-built snapshots of faults that are hard to inject.

mod former_passwords;
mod messages;
mod pods;
mod slow_disks;
mod tiered_storage;
mod unknown_settings;

use std::assert_matches;

use diagnostics::{
    DepartedBroker, Diagnostics, MessageFacts, OverriddenSetting, QueueLag, Refusal, RefusalKind, Throughput,
    TieredFacts, TopicActivity, UnreachableLeader, UnreadMessages,
};
use protocol::body::{RaftPeerStatus, RaftStatusBody, SubscriptionGroupConfig, TopicConfig};
use raft_rules::{GroupView, MembershipStatus, PeerFacts, ReplicaActivity, ReplicaFacts};

use super::*;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::snapshot::{
    NameServerSnapshot, NameServerState, ProcessSnapshot, RequestFailure, RequestFailureKind,
};

/// A healthy Raft group that n0 leads, with the topic `orders` and two consumers of the group `billing`.
fn healthy_snapshot() -> ClusterSnapshot {
    let peer = |node: &str| RaftPeerStatus {
        node: node.to_owned(),
        broker_address: format!("{node}:1"),
        alive: "yes".to_owned(),
        is_voter: true,
        matched: 100,
        ..RaftPeerStatus::default()
    };
    let nodes = ["n0", "n1", "n2"];
    let process = |node: &str| ProcessSnapshot {
        address: format!("{node}:1"),
        settings: [("fileReservedTime".to_owned(), "72".to_owned())].into(),
        raft: Some(RaftStatusBody {
            node: node.to_owned(),
            ready: node == "n0",
            last: 100,
            peers: nodes.map(peer).into(),
            ..RaftStatusBody::default()
        }),
        diagnostics: Some(Diagnostics::default()),
        ..ProcessSnapshot::default()
    };
    let consumer = |id: &str| ConsumerFacts {
        id: id.to_owned(),
        joined_ms: Some(3_600_000),
        subscriptions: [("orders".to_owned(), "*".to_owned())].into(),
        ..ConsumerFacts::default()
    };
    let progress =
        GroupProgress { group: "billing".to_owned(), topic: "orders".to_owned(), ..GroupProgress::default() };
    let mut metadata = BrokerMetadata {
        topics: [("orders".to_owned(), TopicConfig::new("orders", 4, 4, 6))].into(),
        consumers: [("billing".to_owned(), vec![consumer("a"), consumer("b")])].into(),
        messages: MessageFacts { progress: vec![progress], ..MessageFacts::default() },
        ..BrokerMetadata::default()
    };
    metadata
        .groups
        .subscription_group_table
        .insert("billing".to_owned(), SubscriptionGroupConfig::new("billing"));
    let broker_addrs = (0..).zip(nodes.map(|node| format!("{node}:1"))).collect();
    let listed = protocol::body::BrokerData { broker_addrs, ..Default::default() };
    let server_state =
        NameServerState { brokers: [("a".to_owned(), listed)].into(), ..NameServerState::default() };
    ClusterSnapshot {
        name_servers: vec![NameServerSnapshot { address: "ns:1".to_owned(), server_state: Ok(server_state) }],
        brokers: vec![BrokerSnapshot {
            name: "a".to_owned(),
            processes: nodes.map(process).into(),
            metadata: Some(metadata),
            ..BrokerSnapshot::default()
        }],
        ..ClusterSnapshot::default()
    }
}

fn findings(change: impl FnOnce(&mut BrokerSnapshot)) -> Vec<Finding> {
    let mut snapshot = healthy_snapshot();
    change(&mut snapshot.brokers[0]);
    evaluate(&snapshot, &DoctorOptions::default())
}

fn fired_rules(change: impl FnOnce(&mut BrokerSnapshot)) -> Vec<(Severity, &'static str)> {
    findings(change).iter().map(|finding| (finding.severity, finding.rule)).collect()
}

fn status(broker: &mut BrokerSnapshot, number: usize) -> &mut RaftStatusBody {
    broker.processes[number].raft.as_mut().unwrap()
}

fn diagnostics(broker: &mut BrokerSnapshot) -> &mut Diagnostics {
    broker.processes[0].diagnostics.as_mut().unwrap()
}

/// Gives the group one queue with lag, and the rates of a minute.
fn set_lag(broker: &mut BrokerSnapshot, queue: QueueLag, (produced, consumed): (i64, i64)) {
    let progress = &mut broker.metadata.as_mut().unwrap().messages.progress[0];
    progress.minute = Throughput { ms: 60_000, produced, consumed };
    (progress.recent, progress.lag) = (progress.minute.clone(), queue.lag);
    progress.queues = vec![queue];
}

fn lagging_queue(age_ms: i64, stalled_ms: i64) -> QueueLag {
    QueueLag {
        max: 5_000,
        lag: 5_000,
        in_flight: 32,
        age_ms: Some(age_ms),
        stalled_ms,
        ..QueueLag::default()
    }
}

#[test]
fn a_consumer_that_the_budget_slows_is_a_note_until_the_budget_is_off() {
    for (setting, expected) in [("0", vec![(Note, "backlog-slowed")]), ("-1", vec![])] {
        let found = fired_rules(|broker| {
            diagnostics(broker).slowed_groups.insert("billing".to_owned());
            broker.processes[0].settings.insert("raftBulkReadBytesPerSecond".to_owned(), setting.to_owned());
        });
        assert_eq!(Vec::from_iter(found.into_iter().filter(|(_, rule)| *rule == "backlog-slowed")), expected);
    }
}

#[test]
fn a_lite_group_that_holds_the_log_is_advised_to_let_lite_topics_expire() {
    let found = findings(|broker| {
        let mut group = SubscriptionGroupConfig::new("devices");
        group.attributes.insert(protocol::light_queue::BIND_TOPIC_ATTRIBUTE.to_owned(), "mail".to_owned());
        broker.metadata.as_mut().unwrap().groups.subscription_group_table.insert("devices".to_owned(), group);
        let unread = UnreadMessages {
            group: "devices".to_owned(),
            topic: "mail".to_owned(),
            ..UnreadMessages::default()
        };
        diagnostics(broker).disk.held_by.push(unread);
    });
    let commands = &found.iter().find(|finding| finding.rule == "log-held").unwrap().commands;
    assert_matches!(&commands[..], [command] if command.contains("lite.topic.expiration"), "{commands:?}");
}

#[test]
fn the_permission_with_which_a_name_awaited_its_addition_is_not_reported_as_overridden() {
    for (key, given, is_reported) in
        [("brokerPermission", "5", false), ("brokerPermission", "4", true), ("fileReservedTime", "5", true)]
    {
        let found = fired_rules(|broker| {
            let values = OverriddenSetting { given: given.to_owned(), shared: "6".to_owned() };
            diagnostics(broker).overridden_settings.insert(key.to_owned(), values);
        });
        assert_eq!(found.contains(&(Note, "setting-overridden")), is_reported, "{key}={given}");
    }
}

#[test]
fn a_name_that_awaits_its_addition_is_not_advised_to_open_by_hand() {
    for (permission, expected) in [("5", "addBroker"), ("4", "updateBrokerConfig")] {
        let found = findings(|broker| {
            broker.processes[0].settings.insert("brokerPermission".to_owned(), permission.to_owned());
        });
        let commands = &found.iter().find(|finding| finding.rule == "broker-permission").unwrap().commands;
        assert_matches!(&commands[..], [command] if command.contains(expected));
    }
}

#[test]
fn a_setting_is_pending_until_its_replica_has_restarted() {
    for (replica, started_ms, is_pending) in
        [("n1-mq1", "999", true), ("n1-mq1", "1001", false), ("n1-other", "999", false)]
    {
        let mut snapshot = healthy_snapshot();
        let server_state = snapshot.name_servers[0].server_state.as_mut().unwrap();
        server_state.pending_settings.insert(replica.to_owned(), "1000 deleteWhen flushDiskType".to_owned());
        for process in &mut snapshot.brokers[0].processes {
            process.settings.insert("dLegerPeers".to_owned(), "n0-mq0:1;n1-mq1:1;n2-mq2:1".to_owned());
            process.runtime.insert("bootTimestamp".to_owned(), started_ms.to_owned());
        }
        let found = evaluate(&snapshot, &DoctorOptions::default());
        assert_eq!(found.len(), usize::from(is_pending), "{found:?}");
        for finding in found {
            assert_eq!((finding.severity, finding.rule), (Warning, "setting-pending"));
            assert!(finding.summary.ends_with("deleteWhen, flushDiskType"), "{finding}");
            assert_eq!(finding.evidence, ["not restarted: replica n1 (n1:1)"]);
        }
    }
}

#[test]
fn a_message_that_the_broker_cannot_read_is_an_error() {
    let queue = QueueLag {
        age_ms: None,
        read_error: Some("the queue lacks files".to_owned()),
        ..lagging_queue(0, 0)
    };
    assert_eq!(fired_rules(|broker| set_lag(broker, queue, (0, 0))), [(Error, "read-fails")]);
}

#[test]
fn a_follower_that_cannot_reach_the_current_leader_is_an_error() {
    let reported_in = |term| {
        fired_rules(|broker| {
            status(broker, 0).term = 5;
            let replication = &mut broker.processes[1].diagnostics.as_mut().unwrap().replication;
            replication.unreachable_leader = Some(UnreachableLeader { term, ..UnreachableLeader::default() });
        })
    };
    assert_eq!(reported_in(5), [(Error, "forwarding-fails")]);
    assert_eq!(reported_in(4), []);
    let at_full_port = fired_rules(|broker| {
        broker.processes[0].fast_port_address = Some("n0:2".to_owned());
        let replication = &mut broker.processes[1].diagnostics.as_mut().unwrap().replication;
        replication.unreachable_leader = Some(UnreachableLeader::default());
    });
    assert!(!at_full_port.contains(&(Error, "forwarding-fails")), "{at_full_port:?}");
}

#[test]
fn the_refusals_of_failovers_are_no_finding_and_lasting_ones_end_with_their_cause() {
    let refused = |kind, seconds, ago_ms| {
        let refusal = Refusal { kind, seconds, ago_ms, lasted_ms: 50_000, ..Refusal::default() };
        fired_rules(|broker| diagnostics(broker).other_refusals.push(refusal))
    };
    assert_eq!(refused(RefusalKind::Transient, 9, 0), []);
    assert_eq!(refused(RefusalKind::Transient, 30, 0), [(Warning, "refused-requests")]);
    assert_eq!(refused(RefusalKind::Transient, 30, 10_000), []);
    assert_eq!(refused(RefusalKind::Invalid, 2, 39_000), [(Error, "refused-requests")]);
    assert_eq!(refused(RefusalKind::Invalid, 2, 40_000), []);
    assert_eq!(refused(RefusalKind::OtherMachine, 1, 60_000), [(Warning, "refused-machines")]);
    let after_restart = fired_rules(|broker| {
        let refusal = Refusal { kind: RefusalKind::Transient, seconds: 30, ..Refusal::default() };
        diagnostics(broker).other_refusals.push(refusal);
        broker.processes[0].restarted_ago_ms = Some(35_000);
    });
    assert_eq!(after_restart, []);
}

#[test]
fn a_refused_probe_is_a_finding_only_if_its_user_is_the_cause() {
    for (kind, expected) in [
        (RefusalKind::Transient, vec![]),
        (RefusalKind::Disallowed, vec![]),
        (RefusalKind::Login, vec![(Warning, "refused-logins")]),
    ] {
        let topic = protocol::topic::PROBE.to_owned();
        let refusal = Refusal { kind, topic, seconds: 50, lasted_ms: 50_000, ..Refusal::default() };
        assert_eq!(fired_rules(|broker| diagnostics(broker).other_refusals.push(refusal)), expected);
    }
}

#[test]
fn messages_for_a_topic_that_is_spelt_like_an_empty_one_are_a_warning() {
    let sent_to = |name: &str| {
        fired_rules(|broker| {
            let metadata = broker.metadata.as_mut().unwrap();
            metadata.topics.insert(name.to_owned(), TopicConfig::new(name, 4, 4, 6));
            metadata
                .messages
                .topics
                .insert(name.to_owned(), TopicActivity { recent: vec![5], ..TopicActivity::default() });
        })
    };
    for name in ["Orders", "shop%orders"] {
        assert_eq!(sent_to(name), [(Warning, "topic-unconsumed")], "{name}");
    }
    assert_eq!([sent_to("orders2"), sent_to("audit")], [[], []]);
}

#[test]
fn a_slave_without_older_messages_is_a_warning_until_they_expire() {
    let with_slave_start = |first_ms: i64| {
        let mut snapshot = ClusterSnapshot { at_ms: 100 * 3_600_000, ..healthy_snapshot() };
        for (process, log_start) in snapshot.brokers[0].processes.iter_mut().zip([0, 0, 1 << 30]) {
            (process.raft, process.is_listed_master) = (None, process.address == "n0:1");
            let values = [("commitLogMinOffset", log_start), ("earliestMessageTimeStamp", first_ms)];
            process.runtime = values.map(|(key, value)| (key.to_owned(), value.to_string())).into();
        }
        Vec::from_iter(
            evaluate(&snapshot, &DoctorOptions::default()).iter().map(|one| (one.severity, one.rule)),
        )
    };
    assert_eq!(with_slave_start(99 * 3_600_000), [(Warning, "replica-incomplete")]);
    assert_eq!(with_slave_start(3_600_000), []);
}

#[test]
fn a_registered_broker_that_takes_no_connection_is_not_to_be_restarted() {
    let failure = RequestFailure { kind: RequestFailureKind::Unreachable, text: String::new() };
    let found = findings(|broker| _ = broker.unreachable.insert("n3:1".to_owned(), failure));
    assert!(found[0].advice.contains("brokerIP1") && found[0].commands.is_empty(), "{found:?}");
}

#[test]
fn an_old_backlog_that_drains_is_a_note_and_one_that_grows_reaches_retention() {
    const HOUR_MS: i64 = 3_600_000;
    assert_eq!(fired_rules(|_| {}), []);
    assert_eq!(
        fired_rules(|broker| set_lag(broker, lagging_queue(HOUR_MS, 0), (600, 6_000))),
        [(Note, "backlog")]
    );
    assert_eq!(
        fired_rules(|broker| set_lag(broker, lagging_queue(HOUR_MS, 0), (600, 600))),
        [(Warning, "backlog")]
    );
    let slow = findings(|broker| set_lag(broker, lagging_queue(70 * HOUR_MS, 0), (1_200, 600)));
    assert_eq!(
        slow[0].summary,
        "slower than its producers: it consumes 10/s of 20/s; lag 5000, the oldest message has waited 2 days"
    );
    assert!(slow[0].evidence[0].starts_with("its oldest unconsumed messages expire in 4 h"), "{slow:?}");
    assert_eq!(
        fired_rules(|broker| set_lag(broker, lagging_queue(72 * HOUR_MS, 0), (1_200, 600))),
        [(Error, "slow-consumers")]
    );
}

#[test]
fn a_stall_counts_only_while_consumers_are_there_and_the_broker_has_settled() {
    let blocked = |broker: &mut BrokerSnapshot| {
        set_lag(
            broker,
            QueueLag { is_ordered: true, holder: Some("a".to_owned()), ..lagging_queue(240_000, 240_000) },
            (0, 0),
        );
    };
    assert_eq!(fired_rules(blocked), [(Error, "blocked-queue")]);
    let after_restart = fired_rules(|broker| {
        blocked(broker);
        broker.processes[1].restarted_ago_ms = Some(10_000);
    });
    assert_eq!(after_restart, [(Note, "blocked-queue")]);
    let just_started = fired_rules(|broker| {
        blocked(broker);
        let consumers = broker.metadata.as_mut().unwrap().consumers.values_mut().flatten();
        consumers.for_each(|consumer| consumer.joined_ms = Some(1_000));
    });
    assert_eq!(just_started, []);
}

#[test]
fn offsets_outside_their_queue_are_moved_back_into_it() {
    for (offset, target) in [(9_000, "-o 5000 "), (10, "-o 70 ")] {
        let found = findings(|broker| {
            set_lag(broker, QueueLag { offset, min: 70, max: 5_000, ..QueueLag::default() }, (0, 0))
        });
        assert!(found[0].rule == "offset-out-of-range" && found[0].commands[0].contains(target), "{found:?}");
        assert!(found[0].commands[0].starts_with("# mqadmin resetOffsetByTime"), "{found:?}");
    }
}

#[test]
fn a_reconnected_client_is_no_duplicate_once_its_old_connection_is_idle() {
    let duplicates = |idle_ms| {
        fired_rules(|broker| {
            let consumers = broker.metadata.as_mut().unwrap().consumers.get_mut("billing").unwrap();
            (consumers[0].silent_ms, consumers[1].id, consumers[1].joined_ms) =
                (idle_ms, "a".to_owned(), Some(30_000));
        })
    };
    assert_eq!(duplicates(10_000), [(Error, "duplicate-client-id")]);
    assert_eq!(duplicates(60_000), [(Note, "duplicate-client-id")]);
}

#[test]
fn a_client_with_a_second_connection_to_one_replica_is_no_duplicate() {
    let at_follower = |connections: usize| {
        fired_rules(|broker| {
            let consumers = broker.metadata.as_mut().unwrap().consumers.get_mut("billing").unwrap();
            consumers[1].id = "a".to_owned();
            let follower_consumers = [("billing".to_owned(), consumers[..connections].to_vec())];
            broker.processes[1].diagnostics.as_mut().unwrap().consumers = follower_consumers.into();
        })
    };
    assert_eq!(at_follower(1), []);
    assert_eq!(at_follower(2), [(Error, "duplicate-client-id")]);
}

#[test]
fn a_leader_that_a_name_server_refused_has_no_unhealthy_machine() {
    let stepped_down = |reason: &str, has_other_name_servers: bool| {
        fired_rules(|broker| {
            let follower = &mut broker.processes[1];
            follower
                .diagnostics
                .as_mut()
                .unwrap()
                .replication
                .unhealthy_ago_ms
                .insert(reason.to_owned(), 1_000);
            if has_other_name_servers {
                follower.settings.insert("namesrvAddr".to_owned(), "other:9876".to_owned());
            }
        })
    };
    assert_eq!(stepped_down("full_disk", false), [(Warning, "machine-unhealthy")]);
    assert_eq!(stepped_down("refused", false), [(Note, "registration-conflict")]);
    assert!(stepped_down("refused", true).contains(&(Warning, "registration-conflict")));
}

#[test]
fn a_replica_that_is_behind_diverged_or_older_is_named() {
    let behind = |ms| {
        fired_rules(|broker| {
            status(broker, 0).peers[2].matched = 10;
            diagnostics(broker).replication.behind_ms.insert("n2".to_owned(), ms);
        })
    };
    assert_eq!(
        [1_000, 10_000, 30_000].map(behind),
        [vec![], vec![(Note, "replica-behind")], vec![(Warning, "replica-behind")]]
    );
    assert_eq!(
        fired_rules(|broker| status(broker, 1).state = "diverged".to_owned()),
        [(Error, "replica-diverged")]
    );
    assert_eq!(
        fired_rules(|broker| status(broker, 1).state = "incomplete".to_owned()),
        [(Error, "replica-incomplete")]
    );
    assert_eq!(fired_rules(|broker| status(broker, 1).rebuilds = 1), [(Warning, "replica-diverged")]);
    let older = findings(|broker| broker.processes[2].diagnostics_unsupported = true);
    assert_eq!(
        (older[0].severity, older[0].rule, &*older[0].subject),
        (Warning, "replica-version", "broker a, replica n2 (n2:1)")
    );
}

#[test]
fn a_replica_that_responds_only_now_and_then_is_behind_and_not_briefly_down() {
    let found = fired_rules(|broker| {
        let peer = &mut status(broker, 0).peers[2];
        (peer.matched, peer.alive) = (10, "no".to_owned());
        diagnostics(broker).replication.down_ms.insert("n2".to_owned(), 1_000);
        diagnostics(broker).replication.behind_ms.insert("n2".to_owned(), 30_000);
    });
    assert_eq!(found, [(Warning, "replica-behind")]);
}

/// The rules that fire when n2 has left the name server in this way, and has been down for so long.
fn after_departure(departed: DepartedBroker, down_ms: Option<i64>) -> Vec<(Severity, &'static str)> {
    let mut snapshot = healthy_snapshot();
    snapshot.name_servers[0].server_state.as_mut().unwrap().departed.insert("n2:1".to_owned(), departed);
    let broker = &mut snapshot.brokers[0];
    broker.processes[0].settings.insert("handOverWaitTimeSeconds".to_owned(), "35".to_owned());
    if let Some(ms) = down_ms {
        status(broker, 0).peers[2].alive = "no".to_owned();
        diagnostics(broker).replication.down_ms.insert("n2".to_owned(), ms);
    }
    evaluate(&snapshot, &DoctorOptions::default())
        .iter()
        .map(|finding| (finding.severity, finding.rule))
        .collect()
}

#[test]
fn a_stopped_replica_gets_a_grace_period_and_a_killed_one_does_not() {
    let stopped = |ms| {
        after_departure(
            DepartedBroker { unregistered_ago_ms: Some(ms), ..DepartedBroker::default() },
            Some(ms),
        )
    };
    assert_eq!([54_000, 55_000].map(stopped), [[(Note, "replica-down")], [(Warning, "replica-down")]]);
    let killed = DepartedBroker { dropouts_ago_ms: vec![20_000], ..DepartedBroker::default() };
    assert_eq!(after_departure(killed, Some(20_000)), [(Warning, "replica-down")]);
}

#[test]
fn three_dropouts_in_ten_minutes_are_flapping() {
    let with = |dropouts_ago_ms| {
        after_departure(DepartedBroker { dropouts_ago_ms, ..DepartedBroker::default() }, None)
    };
    assert_eq!(with(vec![5_000, 60_000, 599_000]), [(Warning, "broker-flapping")]);
    assert_eq!(with(vec![5_000, 60_000, 600_000]), []);
}

#[test]
fn a_cluster_that_could_not_be_queried_is_never_healthy() {
    let timeout = RequestFailure { kind: RequestFailureKind::TimedOut, text: String::new() };
    assert_eq!(
        fired_rules(|broker| _ = broker.unreachable.insert("n3:1".to_owned(), timeout)),
        [(Warning, "broker-unreachable")]
    );
    assert_eq!(
        fired_rules(|broker| broker.failed_checks.push("diagnostics: busy".to_owned())),
        [(Warning, "incomplete")]
    );
    let restarting = findings(|broker| status(broker, 0).peers[2].alive = "no".to_owned());
    assert_eq!(restarting[0].severity, Note);
    assert!(!crate::doctor::headline("The cluster", &restarting).contains("healthy"));
}

/// Adds the standby n3, which no name server lists. It responds if it has a lag.
fn add_standby(broker: &mut BrokerSnapshot, lag_millis: Option<i64>) {
    let alive = if lag_millis.is_some() { "yes" } else { "no" }.to_owned();
    let (node, address) = ("n3".to_owned(), "n3:1".to_owned());
    let peer = RaftPeerStatus { node: node.clone(), is_standby: true, alive, ..RaftPeerStatus::default() };
    status(broker, 0).peers.push(peer);
    let Some(lag_millis) = lag_millis else { return };
    let raft = RaftStatusBody { node, role: "STANDBY".to_owned(), lag_millis, ..RaftStatusBody::default() };
    broker.processes.push(ProcessSnapshot { address, raft: Some(raft), ..broker.processes[1].clone() });
}

#[test]
fn a_standby_is_rated_by_its_own_lag_and_needs_neither_a_vote_nor_a_route() {
    assert_eq!(fired_rules(|broker| add_standby(broker, Some(300))), []);
    assert_eq!(fired_rules(|broker| add_standby(broker, Some(60_000))), [(Warning, "standby-behind")]);
    let down = |broker: &mut BrokerSnapshot| {
        add_standby(broker, None);
        diagnostics(broker).replication.down_ms.insert("n3".to_owned(), 60_000);
    };
    assert_eq!(fired_rules(down), [(Warning, "standby-down")]);
}

#[test]
fn a_group_with_one_voter_is_a_warning_if_more_are_configured() {
    let with = |members: u64, configured: u64| {
        fired_rules(|broker| {
            let peer = |node: u64| {
                let is_member = node < members;
                PeerFacts { node, is_member, is_voter: is_member, ..PeerFacts::default() }
            };
            let own = ReplicaFacts {
                membership: MembershipStatus::Member,
                activity: ReplicaActivity::Serves,
                peers: (0..configured).map(peer).collect(),
                ..ReplicaFacts::default()
            };
            broker.processes[0].view = Some(GroupView { own, others: Vec::new() });
        })
    };
    assert_eq!(with(1, 3), [(Warning, "too-few-voters")]);
    assert_eq!([with(1, 1), with(3, 4)], [[], []]);
}

#[test]
fn only_a_standby_may_have_another_preferred_leader_and_address() {
    for is_standby in [true, false] {
        let found = fired_rules(|broker| {
            status(broker, 2).role = if is_standby { "STANDBY" } else { "FOLLOWER" }.to_owned();
            for (number, preferred) in ["n0", "n0", "n2"].into_iter().enumerate() {
                broker.processes[number]
                    .settings
                    .insert("preferredLeaderIds".to_owned(), preferred.to_owned());
                let address = format!("site-of-{preferred}:10911");
                broker.processes[number].settings.insert("raftGroupAddress".to_owned(), address);
            }
        });
        assert_eq!(found.contains(&(Warning, "settings-differ")), !is_standby);
    }
}

#[test]
fn consumers_with_their_own_offsets_are_named_after_a_restore() {
    let with = |is_restored: bool, is_broadcasting: bool| {
        findings(|broker| {
            let restored = is_restored.then(|| ("commitLogRestoredOffset".to_owned(), "9".to_owned()));
            broker.processes[0].runtime.extend(restored);
            let consumers = broker.metadata.as_mut().unwrap().consumers.values_mut().flatten();
            consumers.for_each(|consumer| consumer.is_broadcasting = is_broadcasting);
        })
    };
    assert_eq!(with(true, true)[0].evidence, ["clients: a, b"]);
    assert!(with(true, false).is_empty() && with(false, true).is_empty());
}

#[test]
fn a_replica_with_a_host_name_is_recognised_while_it_runs_and_after_a_planned_stop() {
    for raft_address in ["n2:2", "10.1.0.2:2"] {
        let mut snapshot = healthy_snapshot();
        let broker = &mut snapshot.brokers[0];
        broker.processes[0].settings.insert("handOverWaitTimeSeconds".to_owned(), "35".to_owned());
        diagnostics(broker).replication.down_ms.insert("n2".to_owned(), 30_000);
        let peer = &mut status(broker, 0).peers[2];
        peer.alive = "no".to_owned();
        peer.address = raft_address.to_owned();
        peer.broker_address = "10.0.0.2:1".to_owned();
        assert!(evaluate(&snapshot, &DoctorOptions::default())[0].advice.starts_with("it runs"));

        snapshot.brokers[0].processes.pop();
        let stop = DepartedBroker {
            broker: "a".to_owned(),
            unregistered_ago_ms: Some(30_000),
            ..DepartedBroker::default()
        };
        snapshot.name_servers[0].server_state.as_mut().unwrap().departed.insert("n2:1".to_owned(), stop);
        let found = evaluate(&snapshot, &DoctorOptions::default());
        assert_eq!((found[0].severity, &*found[0].subject), (Note, "broker a, replica n2 (n2:1)"));
    }
}

#[test]
fn a_skipped_corrupt_message_is_a_warning() {
    assert_eq!(
        fired_rules(|broker| diagnostics(broker).disk.corrupt_at = Some(7)),
        [(Warning, "corrupt-messages")]
    );
}

#[test]
fn an_open_raft_port_is_reported_only_if_others_are_secured() {
    let with_paths = |paths: [&str; 3]| {
        fired_rules(|broker| {
            for (process, path) in broker.processes.iter_mut().zip(paths) {
                process.settings.insert("tls.replication.trustCertPath".to_owned(), path.to_owned());
            }
        })
    };
    assert_eq!(with_paths(["ca.pem", "ca.pem", ""]), [(Warning, "security-differs")]);
    assert!(with_paths(["a.pem", "b.pem", "c.pem"]).is_empty());
    assert!(with_paths([""; 3]).is_empty());
}

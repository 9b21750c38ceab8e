//! How replicas of a Raft group appear in the routes (docs/design/membership.md#who-owns-a-broker-name).

use super::*;

#[test]
fn in_a_raft_group_a_survivor_is_listed_as_id_0_with_all_permissions() {
    let mut table = table_with([raft(0, 1, 5), raft(1, 2, 5), raft(2, 3, 5)]);
    table.connection_closed(1);
    assert_eq!(ports(&table, "T"), [(0, 2), (2, 3)]);
    assert_eq!(perm_of(&table, "T"), 6);
    let shown = table.cluster_info().broker_ids();
    assert_eq!(shown, [0, 2], "tools see it too");
    table.connection_closed(2);
    assert_eq!(ports(&table, "T"), [(0, 3)]);
    table.connection_closed(3);
    assert_eq!(table.route("T"), None);
}

#[test]
fn the_new_leader_of_a_raft_group_takes_id_0_from_the_substitute() {
    let mut table = table_with([raft(0, 1, 5), raft(1, 2, 5), raft(2, 3, 5)]);
    table.connection_closed(1);
    accept(&mut table, raft(0, 3, 6));
    assert_eq!(ports(&table, "T"), [(0, 3), (1, 2)]);
    // The replica that died comes back as a follower.
    accept(&mut table, raft(3, 1, 6));
    assert_eq!(ports(&table, "T"), [(0, 3), (1, 2), (3, 1)]);
}

#[test]
fn in_a_raft_group_an_older_term_never_comes_back_as_id_0() {
    let mut table = table_with([raft(0, 1, 5), raft(1, 2, 5)]);
    accept(&mut table, raft(0, 2, 6));
    table.connection_closed(2);
    assert_eq!(table.route("T"), None, "the deposed leader was not a member any more");
    let mut table = table_with([raft(0, 1, 6), raft(1, 2, 6), raft(2, 3, 6)]);
    table.connection_closed(1);
    assert_eq!(table.register(raft(0, 1, 5), Instant::now()), RegistrationResult::Fenced { by: 6 });
    assert_eq!(table.register(raft(0, 2, 5), Instant::now()), RegistrationResult::Fenced { by: 6 });
    assert_eq!(ports(&table, "T"), [(0, 2), (2, 3)], "a refused follower stays what it was");
    assert_invariants(&table);
    accept(&mut table, raft(0, 1, 6));
    assert_eq!(ports(&table, "T"), [(0, 1), (1, 2), (2, 3)]);
}

#[test]
fn a_foreign_process_with_the_name_of_a_raft_group_changes_nothing() {
    let mut table = table_with([raft(0, 1, 5), raft(1, 2, 5), raft(2, 3, 5)]);
    let route = ports(&table, "T");
    // A test system has the same broker name, and its term is higher.
    assert_eq!(table.register(raft(0, 9, 99), Instant::now()), RegistrationResult::ForeignProcess);
    assert_eq!(table.register(raft(1, 8, 99), Instant::now()), RegistrationResult::ForeignProcess);
    let mut elsewhere = raft(0, 7, 99);
    elsewhere.broker.cluster = "D".to_owned();
    assert_eq!(table.register(elsewhere, Instant::now()), RegistrationResult::ForeignProcess);
    assert_invariants(&table);
    assert_eq!((ports(&table, "T"), table.address_count()), (route, 3));
    // The name server accepts a replica that it does not know yet by its term, once another replica has registered the
    // same term.
    assert_eq!(table.register(raft(0, 4, 6), Instant::now()), RegistrationResult::ForeignProcess);
    accept(&mut table, raft(1, 2, 6));
    accept(&mut table, raft(0, 4, 6));
    assert_eq!(ports(&table, "T"), [(0, 4), (1, 2), (2, 3)]);
}

#[test]
fn a_foreign_process_that_registered_while_the_leader_was_down_blocks_no_replica_after_it_left() {
    let mut table = table_with([raft(0, 1, 5), raft(1, 2, 5)]);
    table.connection_closed(1);
    accept(&mut table, raft(0, 9, 99));
    table.connection_closed(9);
    accept(&mut table, raft(0, 1, 5));
    assert_eq!(ports(&table, "T"), [(0, 1), (1, 2)]);
}

#[test]
fn a_broker_that_registers_in_parts_has_all_its_topics() {
    // RocketMQ's enableSplitRegistration: each part has the next version, and the last one may be short.
    let part = |counter, names: &[&str]| Registration {
        data_version: version(0, counter),
        topics: topics(names),
        ..broker(0, 1)
    };
    let mut table = table_with([part(1, &["A", "B"]), part(2, &["C", "D"]), part(3, &["E"]), part(4, &[])]);
    assert_eq!(table.all_topics(), ["A", "B", "C", "D", "E"]);
    accept(&mut table, part(5, &["A", "B"]));
    assert_eq!(table.topic_count(), 5);
}

#[test]
fn one_connection_registers_a_limited_number_of_brokers() {
    let mut table = RouteTable::default();
    let registration = |number: usize| Registration {
        connection: 7,
        ..named(&format!("b{number}"), broker(0, number as u64))
    };
    for number in 0..ADDRESSES_PER_CONNECTION_MAX {
        accept(&mut table, registration(number));
    }
    assert_eq!(table.register(registration(1000), Instant::now()), RegistrationResult::LimitExceeded);
    accept(&mut table, registration(3));
    accept(&mut table, named("other", broker(0, 2000)));
}

#[test]
fn followers_alone_make_a_route_after_a_restart_of_the_name_server() {
    let table = table_with([raft(2, 3, 0), raft(1, 2, 0)]);
    assert_eq!(ports(&table, "T"), [(0, 2), (2, 3)]);
    assert_eq!(perm_of(&table, "T"), 6);
}

#[test]
fn a_raft_group_whose_replicas_all_left_may_start_at_a_lower_term() {
    let mut table = table_with([raft(0, 1, 9)]);
    table.connection_closed(1);
    accept(&mut table, raft(0, 1, 1));
    assert_eq!(ports(&table, "T"), [(0, 1)]);
}

#[test]
fn a_topic_that_a_follower_added_stays_only_if_the_leader_has_it() {
    let replaying = Registration { topics: topics(&["T", "TBW102", "deleted"]), ..raft(1, 1, 5) };
    let mut table = table_with([replaying]);
    assert_eq!(ports(&table, "deleted"), [(0, 1)]);
    accept(&mut table, raft(0, 2, 5));
    assert!(table.route("deleted").is_none());
    // The leader's later registrations have only the changed topics.
    accept(&mut table, Registration { topics: topics(&["new"]), ..raft(0, 2, 5) });
    assert_eq!(ports(&table, "T"), [(0, 2), (1, 1)]);
}

#[test]
fn a_new_leader_removes_no_topic_of_the_former_leader() {
    let with_recent = |id| Registration { topics: topics(&["T", "TBW102", "recent"]), ..raft(id, 1, 5) };
    let table = table_with([with_recent(0), with_recent(1), raft(0, 2, 6)]);
    assert_eq!(ports(&table, "recent"), [(0, 2), (1, 1)]);
}

#[test]
fn a_closed_raft_group_whose_replicas_stop_in_turn_is_lost_only_if_it_has_served_again_for_long() {
    for (served, is_lost) in [(Duration::ZERO, false), (Duration::from_secs(3_600), true)] {
        let mut table = table_with([raft(0, 1, 5), raft(1, 2, 5)]);
        table.wipe_write_perm("broker-a");
        table.connection_closed(1);
        accept(&mut table, raft(0, 2, 6));
        let [(_, snapshot)] = &table.connection_closed(2).departed_names[..] else {
            panic!("one name leaves")
        };
        assert_eq!(snapshot.at_departure(Instant::now() + served).is_open_to_producers, is_lost);
        assert!(snapshot.topics.contains("T") && !snapshot.topics.contains("other"));
    }
}

//! Which brokers are removed from the routes, when, and what happens to their queues.

use super::*;

#[test]
fn the_last_address_takes_name_cluster_and_topics_with_it() {
    let mut table = table_with([broker(0, 1), named("broker-b", broker(0, 5))]);
    let removal = table.unregister(&broker(0, 1).broker);
    assert_eq!(removal.removed, [broker(0, 1).broker]);
    assert_invariants(&table);
    assert_eq!(ports(&table, "T"), [(0, 5)]);
    table.unregister(&broker(0, 5).broker);
    assert_eq!((table.route("T"), table.topic_count(), table.address_count()), (None, 0, 0));
    assert_eq!(table.cluster_info().to_json(), r#"{"brokerAddrTable":{},"clusterAddrTable":{}}"#);
    assert_eq!(table.unregister(&broker(0, 5).broker), crate::route_table::removal::Removal::default());
}

#[test]
fn slaves_keep_the_queues_of_a_master_that_left() {
    let mut table = table_with([broker(0, 1), broker(1, 2)]);
    table.unregister(&broker(0, 1).broker);
    assert_eq!(ports(&table, "T"), [(1, 2)]);
    assert_eq!(perm_of(&table, "T"), 6);
}

#[test]
fn a_group_with_acting_master_enabled_loses_its_write_bits_with_its_master() {
    let acting = |id, port| Registration { acting_master: Some(true), ..broker(id, port) };
    let mut table = table_with([acting(0, 1), acting(1, 2)]);
    assert_eq!(perm_of(&table, "T"), 6);
    table.unregister(&acting(0, 1).broker);
    assert_eq!(perm_of(&table, "T"), perm::READ);
}

#[test]
fn a_closed_connection_removes_the_brokers_that_registered_over_it_last() {
    let mut table =
        table_with([broker(0, 1), named("broker-b", Registration { connection: 1, ..broker(0, 5) })]);
    accept(&mut table, Registration { connection: 77, ..broker(0, 1) });
    let removal = table.connection_closed(1);
    assert_eq!(removal.removed, [broker(0, 5).broker], "the other one came back over a new connection");
    assert_eq!(table.connection_closed(77).removed, [broker(0, 1).broker]);
    assert_eq!(table.connection_closed(77).removed, []);
}

#[test]
fn an_unresponsive_broker_is_removed_after_120_seconds() {
    let start = Instant::now();
    let mut table = RouteTable::default();
    table.register(broker(0, 1), start);
    assert_eq!(table.expire(start + DEFAULT_HEARTBEAT_TIMEOUT).removed, []);
    let removal = table.expire(start + DEFAULT_HEARTBEAT_TIMEOUT + Duration::from_millis(1));
    assert_eq!((removal.removed, removal.connections), (vec![broker(0, 1).broker], vec![1]));
    assert_eq!(table.route("T"), None);
}

#[test]
fn a_registration_may_set_its_heartbeat_timeout() {
    let start = Instant::now();
    let mut table = RouteTable::default();
    table.register(Registration { heartbeat_timeout: Some(Duration::from_secs(10)), ..broker(0, 1) }, start);
    assert_eq!(table.expire(start + Duration::from_secs(10)).removed.len(), 0);
    assert_eq!(table.expire(start + Duration::from_millis(10_001)).removed.len(), 1);
}

#[test]
fn a_heartbeat_keeps_a_broker_and_registers_none() {
    let start = Instant::now();
    let mut table = RouteTable::default();
    table.register(broker(0, 1), start);
    assert!(table.heartbeat(&broker(0, 1).broker, start + DEFAULT_HEARTBEAT_TIMEOUT));
    assert_eq!(table.expire(start + DEFAULT_HEARTBEAT_TIMEOUT * 2).removed, []);
    assert!(!table.heartbeat(&broker(0, 9).broker, start));
    assert_eq!(table.address_count(), 1);
}

#[test]
fn members_are_notified_when_the_smallest_id_goes() {
    let mut table = table_with([broker(0, 1), broker(1, 2), broker(2, 3)]);
    let removal = table.unregister(&broker(0, 1).broker);
    let change = &removal.min_id_changes[0];
    assert_eq!((change.id, change.address.as_str()), (1, "10.0.0.1:2"));
    assert_eq!(change.offline_address.as_deref(), Some("10.0.0.1:1"));
    assert_eq!(change.members, ["10.0.0.1:2", "10.0.0.1:3"]);
    assert_eq!(table.unregister(&broker(2, 3).broker).min_id_changes, []);
}

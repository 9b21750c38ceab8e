//! Static topic mappings are added and removed with their brokers.

use super::*;

#[test]
fn static_topics_are_passed_on_as_they_came() {
    let mapping =
        protocol::json::parse(br#"{"bname":"broker-a","currIdMap":{0:0},"epoch":1,"topic":"T"}"#).unwrap();
    let with = Registration { mappings: BTreeMap::from([("T".to_owned(), mapping.clone())]), ..broker(0, 1) };
    let table = table_with([with]);
    let shown = table.route("T").unwrap().topic_queue_mapping_by_broker.unwrap();
    assert_eq!(shown.get("broker-a"), Some(&mapping));
    assert_eq!(table.route("TBW102").unwrap().topic_queue_mapping_by_broker, None);
}

/// The broker names whose mapping of the topic `T` clients get.
fn mapped(table: &RouteTable) -> Vec<String> {
    let shown = table.route("T").unwrap().topic_queue_mapping_by_broker;
    let is_shown = |name: &&str| shown.as_ref().is_some_and(|shown| shown.get(name).is_some());
    ["broker-a", "broker-b"].iter().filter(|name| is_shown(name)).map(|name| (*name).to_owned()).collect()
}

fn versioned(counter: i64, registration: Registration) -> Registration {
    Registration { data_version: version(0, counter), ..registration }
}

fn with_mapping(broker: Registration) -> Registration {
    let mapping = protocol::json::parse(br#"{"epoch":1,"topic":"T"}"#).unwrap();
    Registration { mappings: BTreeMap::from([("T".to_owned(), mapping)]), ..broker }
}

#[test]
fn a_mapping_leaves_with_its_broker_even_if_that_has_no_queues_of_the_topic() {
    let without_queues = Registration { topics: topics(&["U", "TBW102"]), ..named("broker-b", broker(0, 2)) };
    let mut table = table_with([with_mapping(broker(0, 1)), with_mapping(without_queues.clone())]);
    assert_eq!(mapped(&table), ["broker-a", "broker-b"]);
    let generation = table.generation;
    table.unregister(&without_queues.broker);
    assert_eq!(mapped(&table), ["broker-a"]);
    assert!(table.generation > generation);
}

#[test]
fn a_topic_that_is_no_longer_static_loses_its_mapping() {
    let mut table = table_with([with_mapping(broker(0, 1))]);
    // Registrations in parts bring the topic first, and its mapping later.
    for number in 2..5 {
        accept(&mut table, versioned(number, broker(0, 1)));
        assert_eq!(mapped(&table), ["broker-a"]);
        let rest = Registration { topics: topics(&["U"]), ..with_mapping(broker(0, 1)) };
        accept(&mut table, versioned(number + 10, rest));
        assert_eq!(mapped(&table), ["broker-a"]);
    }
    accept(&mut table, versioned(20, broker(0, 1)));
    accept(&mut table, versioned(20, broker(0, 1)));
    assert_eq!(mapped(&table), [""; 0]);
}

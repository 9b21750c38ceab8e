//! Which topics have a second broker name, for whom, and where it leads.

use std::assert_matches;
use std::time::Instant;

use protocol::body::DataVersion;

use super::*;
use crate::route_table::registration::{Registration, RegistrationResult};
use crate::route_table::{BrokerAddress, RouteRules, TopicQueues};

const RW: TopicQueues = TopicQueues {
    read_nums: 8,
    write_nums: 4,
    perm: 6,
    sys_flag: 0,
    is_ordered: false,
    is_lite: false,
    is_write_perm_wiped: false,
};

/// A replica of the group `name`, over connection `port`, with topics of several kinds.
fn replica(name: &str, id: i64, port: u64) -> Registration {
    let topics = [
        ("T", RW),
        ("Ordered", TopicQueues { is_ordered: true, ..RW }),
        ("ReadOnly", TopicQueues { perm: 4, ..RW }),
        ("%RETRY%G", RW),
        ("TBW102", RW),
        ("C", RW),
        ("C_REPLY_TOPIC", RW),
    ];
    Registration {
        broker: BrokerAddress { cluster: "C".to_owned(), address: format!("10.0.0.1:{port}") },
        broker_name: name.to_owned(),
        broker_id: id,
        ha_address: String::new(),
        advertised: crate::AdvertisedAddresses::default(),
        zone: None,
        heartbeat_timeout: None,
        acting_master: Some(false),
        raft_group: true,
        data_version: DataVersion { counter: 1, state_version: 1, timestamp: 1 },
        topics: topics.map(|(topic, queues)| (topic.to_owned(), queues)).into(),
        mappings: BTreeMap::new(),
        filter_servers: None,
        connection: port,
    }
}

fn table_with(registrations: impl IntoIterator<Item = Registration>) -> RouteTable {
    let mut table = RouteTable::new(RouteRules::default());
    for new in registrations {
        let registered = table.register(new, Instant::now());
        assert_matches!(registered, RegistrationResult::Accepted { .. });
    }
    table
}

fn route_of(table: &RouteTable, topic: &str) -> TopicRouteData {
    let mut route = table.route(topic).unwrap();
    table.add_second_name(topic, &mut route);
    route
}

/// Each broker name, its queues to read and to write, and the port of its id 0.
fn names(route: &TopicRouteData) -> Vec<(&str, i32, i32, &str)> {
    let queue_counts = |(queues, broker): (&'_ QueueData, &'_ BrokerData)| {
        assert_eq!(queues.broker_name, broker.broker_name);
        (queues.read_queue_nums, queues.write_queue_nums)
    };
    let both = route.queue_datas.iter().zip(&route.broker_datas);
    both.map(|(queues, broker)| {
        let (read, write) = queue_counts((queues, broker));
        let port = broker.broker_addrs[&0].rsplit_once(':').unwrap().1;
        (broker.broker_name.as_str(), read, write, port)
    })
    .collect()
}

#[test]
fn producers_of_one_group_find_a_follower_under_a_second_name() {
    let table = table_with([replica("g", 0, 1), replica("g", 2, 2), replica("g", 3, 3)]);
    assert_eq!(names(&route_of(&table, "T")), [("g", 8, 4, "1"), ("g@follower", 0, 4, "2")]);
}

#[test]
fn the_number_of_queues_stays_when_replicas_die() {
    let mut table = table_with([replica("g", 0, 1), replica("g", 2, 2), replica("g", 3, 3)]);
    table.connection_closed(2);
    assert_eq!(names(&route_of(&table, "T")), [("g", 8, 4, "1"), ("g@follower", 0, 4, "3")]);
    table.connection_closed(1);
    assert_eq!(names(&route_of(&table, "T")), [("g", 8, 4, "3"), ("g@follower", 0, 4, "3")]);
}

#[test]
fn other_topics_and_other_brokers_have_one_name() {
    let table = table_with([replica("g", 0, 1), replica("g", 2, 2)]);
    for topic in ["Ordered", "ReadOnly", "%RETRY%G", "TBW102", "C", "C_REPLY_TOPIC"] {
        assert_eq!(names(&route_of(&table, topic)).len(), 1, "{topic}");
    }
    let mut ordered = table.route("T").unwrap();
    ordered.order_topic_conf = Some("g:4".to_owned());
    table.add_second_name("T", &mut ordered);
    assert_eq!(names(&ordered).len(), 1);
    let classic = table_with([
        Registration { raft_group: false, ..replica("b", 0, 1) },
        Registration { raft_group: false, ..replica("b", 1, 2) },
    ]);
    assert_eq!(names(&route_of(&classic, "T")).len(), 1);
    // A producer has another name to retry at.
    let two = table_with([replica("g", 0, 1), replica("g", 2, 2), replica("h", 0, 3), replica("h", 2, 4)]);
    assert_eq!(names(&route_of(&two, "T")).len(), 2);
}

#[test]
fn only_rocketmqs_java_clients_get_the_second_name() {
    let request = |language, version| RemotingCommand {
        language,
        version,
        ..RemotingCommand::request(protocol::RequestCode::GetRouteInfoByTopic)
    };
    assert!(is_java_client(&request(LanguageCode::Java, 409), None));
    assert!(!is_java_client(&request(LanguageCode::Java, 409), Some(true)), "our own client");
    assert!(!is_java_client(&request(LanguageCode::Java, 121), None), "the client for Node.js");
    assert!(!is_java_client(&request(LanguageCode::Go, 317), None));
}

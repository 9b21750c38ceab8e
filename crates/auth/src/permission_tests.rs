//! Snapshot test of the permission table.

use super::*;

fn actions(actions: Actions) -> String {
    let all = ["All", "Any", "Pub", "Sub", "Create", "Update", "Delete", "Get", "List"];
    let has = |name: &&&str| Action::from_name(name).is_some_and(|action| actions.contains(action));
    all.iter().filter(has).copied().collect::<Vec<_>>().join(" or ")
}

fn field(field: &ResourceField) -> String {
    let read_only = if field.is_read_only { " (Get)" } else { "" };
    let each = if field.separator.is_some() { "each " } else { "" };
    format!("{each}{} {}{read_only}", field.kind.name().to_lowercase(), field.name)
}

fn line(code: RequestCode) -> String {
    let required = match permission(code) {
        Permission::Nothing => "nothing".to_owned(),
        Permission::Authenticated => "a signature".to_owned(),
        Permission::Cluster(required) => format!("{} of the cluster", actions(required)),
        Permission::Fields(fields, required) => {
            format!("{} of {}", actions(required), fields.iter().map(field).collect::<Vec<_>>().join(", "))
        }
        Permission::Send => "Pub of the topic, Sub of a retry topic's group".to_owned(),
        Permission::SendReply => "nothing for the topic of answers, else Pub of the topic".to_owned(),
        Permission::Heartbeat => "Sub of each consumer group and topic in the body".to_owned(),
        Permission::QueueLock => "Sub of the group and each topic in the body".to_owned(),
        Permission::Acknowledgements => "Sub of each group and topic in the body".to_owned(),
        Permission::LiteSubscriptions => "Sub of each group and parent topic in the body".to_owned(),
        Permission::Assignment => "Sub or Get of the group and the topic in the body".to_owned(),
        Permission::TopicList => "Create of each topic in the body".to_owned(),
        Permission::TopicDeletions => "Delete of each topic in the body".to_owned(),
        Permission::GroupDeletions => "Delete of each group in the body".to_owned(),
        Permission::Group => "Create of the group in the body".to_owned(),
        Permission::GroupList => "Create of each group in the body".to_owned(),
    };
    let stored = stored_message_ref(code).map(|stored| {
        format!("; {} of the topic of the message at {}", actions(stored.actions), stored.field)
    });
    format!("{code:?}: {required}{}", stored.unwrap_or_default())
}

#[test]
fn the_table_lists_the_resources_and_actions_of_every_request() {
    let mut lines: Vec<String> = RequestCode::ALL.iter().copied().map(line).collect();
    lines.sort();
    let expected: Vec<&str> = include_str!("permission_tests.txt").lines().collect();
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
}

#[test]
fn admin_requests_are_those_that_clients_and_brokers_never_send() {
    use RequestCode as Code;
    for code in [Code::UpdateBrokerConfig, Code::DeleteTopicInBroker, Code::AuthListUser, Code::PutKvConfig] {
        assert!(is_admin_request(code), "{code}");
    }
    for code in [
        Code::SendMessageV2,
        Code::PullMessage,
        Code::UpdateConsumerOffset,
        Code::HeartBeat,
        Code::RegisterBroker,
        Code::GetAllTopicConfig,
        Code::GetAllLiteGroups,
        Code::GetMaxOffset,
        Code::GetRouteInfoByTopic,
    ] {
        assert!(!is_admin_request(code), "{code}");
    }
}

//! The whole table: a change of one line shows its effect here.

use super::*;

fn actions(actions: Actions) -> String {
    let all = ["All", "Any", "Pub", "Sub", "Create", "Update", "Delete", "Get", "List"];
    let has = |name: &&&str| Action::from_name(name).is_some_and(|action| actions.has(action));
    all.iter().filter(has).copied().collect::<Vec<_>>().join(" or ")
}

fn field(field: &Field) -> String {
    let only_read = if field.is_only_read { " (Get)" } else { "" };
    let each = if field.separator.is_some() { "each " } else { "" };
    format!("{each}{} {}{only_read}", field.kind.name().to_lowercase(), field.name)
}

fn line(code: RequestCode) -> String {
    let asked = match permission(code) {
        Permission::Nothing => "nothing".to_owned(),
        Permission::SignedIn => "a signature".to_owned(),
        Permission::Cluster(asked) => format!("{} of the cluster", actions(asked)),
        Permission::Fields(fields, asked) => {
            format!("{} of {}", actions(asked), fields.iter().map(field).collect::<Vec<_>>().join(", "))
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
    let stored = stored_message(code).map(|stored| {
        format!("; {} of the topic of the message at {}", actions(stored.actions), stored.field)
    });
    format!("{code:?}: {asked}{}", stored.unwrap_or_default())
}

#[test]
fn the_table_says_of_every_request_what_it_touches_and_what_that_needs() {
    let mut lines: Vec<String> = RequestCode::ALL.iter().copied().map(line).collect();
    lines.sort();
    let expected: Vec<&str> = include_str!("permission_tests.txt").lines().collect();
    assert_eq!(lines, expected, "\n{}\n", lines.join("\n"));
}

#[test]
fn administration_is_what_clients_and_brokers_never_ask_for() {
    use RequestCode as Code;
    for code in [Code::UpdateBrokerConfig, Code::DeleteTopicInBroker, Code::AuthListUser, Code::PutKvConfig] {
        assert!(is_administration(code), "{code}");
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
        assert!(!is_administration(code), "{code}");
    }
}

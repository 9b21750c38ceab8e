//! RocketMQ's own sample, and a table of decisions that `interop` also runs against a broker of RocketMQ 4.9.7 (row
//! "acl").

use std::assert_matches;

use super::*;
use crate::signature::Credentials;

const SAMPLE: &str = "
globalWhiteRemoteAddresses:
  - 10.10.103.*
  - 192.168.0.*

accounts:
  - accessKey: RocketMQ
    secretKey: 12345678
    whiteRemoteAddress:
    admin: false
    defaultTopicPerm: DENY
    defaultGroupPerm: SUB
    topicPerms:
      - topicA=DENY
      - topicB=PUB|SUB
      - topicC=SUB
    groupPerms:
      # the group should convert to retry topic
      - groupA=DENY
      - groupB=PUB|SUB
      - groupC=SUB

  - accessKey: rocketmq2
    secretKey: 12345678
    whiteRemoteAddress: 192.168.1.*
    # if it is admin, it could access all resources
    admin: true
";

fn check(user: &str, code: RequestCode, fields: &[(&str, &str)], host: &str) -> Result<(), AuthError> {
    let mut request = RemotingCommand::request(code);
    fields.iter().for_each(|(name, value)| request.ext_fields.insert(name, value));
    Credentials::new(user, "12345678").sign(&mut request);
    PlainAcl::parse(SAMPLE).unwrap().check(code, &request, host.parse().unwrap())
}

#[test]
fn rocketmqs_sample_decides_as_it_says() {
    use RequestCode::{DeleteTopicInBroker, GetMaxOffset, PullMessage, SendMessageV2, UpdateBrokerConfig};
    let pull = |topic, group| [("topic", topic), ("consumerGroup", group)];
    for (user, code, fields, is_allowed) in [
        ("RocketMQ", SendMessageV2, vec![("b", "topicA")], false),
        ("RocketMQ", SendMessageV2, vec![("b", "topicB")], true),
        ("RocketMQ", SendMessageV2, vec![("b", "topicC")], false),
        ("RocketMQ", SendMessageV2, vec![("b", "topicD")], false),
        ("RocketMQ", SendMessageV2, vec![("b", "RMQ_SYS_TRACE_TOPIC")], true),
        ("RocketMQ", PullMessage, pull("topicC", "groupC").to_vec(), true),
        ("RocketMQ", PullMessage, pull("topicC", "groupD").to_vec(), true),
        ("RocketMQ", PullMessage, pull("topicC", "groupA").to_vec(), false),
        ("RocketMQ", PullMessage, pull("%RETRY%groupB", "groupB").to_vec(), true),
        ("RocketMQ", GetMaxOffset, vec![("topic", "topicA")], true),
        ("RocketMQ", UpdateBrokerConfig, vec![], false),
        ("RocketMQ", DeleteTopicInBroker, vec![("topic", "topicB")], false),
        ("rocketmq2", SendMessageV2, vec![("b", "topicA")], true),
        ("rocketmq2", UpdateBrokerConfig, vec![], true),
    ] {
        let outcome = check(user, code, &fields, "10.0.0.1");
        assert_eq!(outcome.is_ok(), is_allowed, "{user} {code} {fields:?}: {outcome:?}");
    }
}

#[test]
fn an_indirectly_accessed_resource_needs_its_permission_too() {
    let acl = PlainAcl::parse(SAMPLE).unwrap();
    let check = |user: &str, topic: &str, host: &str| {
        let consumed = crate::resource_access::topic_access(topic, Actions::from_slice(&[Action::Sub]));
        acl.check_resource(user, &consumed, host.parse().unwrap()).is_ok()
    };
    assert!(check("RocketMQ", "topicC", "10.0.0.1") && !check("RocketMQ", "topicA", "10.0.0.1"));
    assert!(
        check("RocketMQ", "%RETRY%groupC", "10.0.0.1") && !check("RocketMQ", "%RETRY%groupA", "10.0.0.1")
    );
    assert!(check("rocketmq2", "topicA", "10.0.0.1") && !check("unknown", "topicC", "10.0.0.1"));
    assert!(check("unknown", "topicA", "192.168.0.7"), "the white list needs no account");
}

#[test]
fn a_trace_message_grants_no_access_to_other_topics() {
    let deletes = |topic: &str| format!("TIMER_DEL_UNIQKEY\u{1}{topic}+K\u{2}");
    for (topic, is_allowed) in [("topicB", true), ("topicA", false)] {
        let fields = [("b", topic::TRACE), ("i", &deletes(topic))];
        assert_eq!(check("RocketMQ", RequestCode::SendMessageV2, &fields, "10.0.0.1").is_ok(), is_allowed);
    }
}

#[test]
fn hosts_on_a_white_list_need_no_signature() {
    let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig);
    let acl = PlainAcl::parse(SAMPLE).unwrap();
    let from = |host: &str, request: &RemotingCommand| {
        acl.check(RequestCode::UpdateBrokerConfig, request, host.parse().unwrap())
    };
    assert_eq!(from("192.168.0.7", &request), Ok(()));
    assert_eq!(from("192.168.1.7", &request), Err(AuthError::NoAccessKey));
    let named = request.clone().with_ext(ACCESS_KEY, "rocketmq2");
    assert_eq!(from("192.168.1.7", &named), Ok(()));
    assert!(from("192.168.2.7", &named).unwrap_err().is_wrong_credential());
    assert!(from("192.168.2.7", &request.with_ext(ACCESS_KEY, "unknown")).unwrap_err().is_wrong_credential());
}

#[test]
fn an_invalid_file_is_reported_with_its_line() {
    for (invalid, line) in [
        ("accounts:\n- accessKey: short\n  secretKey: 12345678\n", 2),
        ("accounts:\n- accessKey: RocketMQ\n  secretKey: 12345678\n  admin: maybe\n", 4),
        ("globalWhiteRemoteAddresses:\n- 10.0.0.1\n- nowhere\n", 3),
        ("accounts:\n- accessKey: RocketMQ\n  secretKey: 12345678\n  topicPerms:\n  - topicA\n", 5),
        ("accounts: none\n", 1),
        (SAMPLE.split_once("alse").unwrap().0, 10),
    ] {
        let error = PlainAcl::parse(invalid).unwrap_err();
        assert_matches!(error, AuthError::File { line: actual, .. } if actual == line, "{error}\n{invalid}");
        assert!(!error.to_string().contains("12345678"), "{error}");
    }
}

#[test]
fn a_written_file_round_trips() {
    let mut acl = PlainAcl::parse(SAMPLE).unwrap();
    acl.version = DataVersion { counter: 3, timestamp: 77, state_version: 0 };
    acl.set_white_list(&["10.1.1.1".to_owned()]).unwrap();
    let reparsed = PlainAcl::parse(acl.to_text()).unwrap();
    assert_eq!(reparsed.to_text(), acl.to_text());
    assert_eq!((reparsed.version, reparsed.white_list()), (acl.version, acl.white_list()));
    let configs = |acl: &PlainAcl| acl.accounts().map(|account| account.config().clone()).collect::<Vec<_>>();
    assert_eq!(configs(&reparsed), configs(&acl));
    assert!(PlainAcl::parse(PlainAcl::default().to_text()).unwrap().accounts().next().is_none());
}

#[test]
fn an_unknown_word_is_an_error_with_its_line() {
    let file = |rest: &str| format!("accounts:\n- accessKey: RocketMQ\n  secretKey: 12345678\n{rest}\n");
    for (rest, line) in [
        ("  admin: ture", 4),
        ("  defaultTopicPerm: pub", 4),
        ("  defaultGroupPerm: ANY", 4),
        ("  topicPerms:\n  - a=PUB\n  - b=PUB,SUB", 6),
        ("  groupPerms: [g=SUBB]", 4),
        ("  topicPerm:\n  - a=DENY", 4),
        ("groupPerms: []", 4),
        ("  secretKey:12345678: x", 4),
    ] {
        let error = PlainAcl::parse(file(rest)).unwrap_err();
        assert_matches!(error, AuthError::File { line: actual, .. } if actual == line, "{error}\n{rest}");
        assert!(!error.to_string().contains("12345678"), "{error}");
    }
    for word in ["DENY", "PUB", "SUB", "PUB|SUB", "SUB|PUB"] {
        let rest =
            format!("  defaultTopicPerm: {word}\n  defaultGroupPerm: ''\n  topicPerms:\n  - a = {word}");
        assert!(PlainAcl::parse(file(&rest)).is_ok(), "{word}");
    }
}

#[test]
fn a_tool_cannot_store_a_default_that_the_next_start_would_refuse() {
    let valid = PlainAcl::parse(SAMPLE).unwrap().accounts().next().unwrap().config().clone();
    assert!(Account::new(valid.clone()).is_ok());
    assert!(Account::new(PlainAccessConfig { default_topic_perm: Some("ALL".to_owned()), ..valid }).is_err());
}

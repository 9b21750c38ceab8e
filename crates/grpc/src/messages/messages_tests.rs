//! Tests of the messages' form on the wire.

use prost::Message as _;

use super::*;

/// Bytes that the stubs of `rocketmq-python-client` 5.1.2 write.
#[test]
fn a_message_has_the_form_of_rocketmqs_clients() {
    let message = Message {
        topic: Some(Resource::named("orders")),
        user_properties: [("a".to_owned(), "b".to_owned())].into(),
        system_properties: Some(SystemProperties {
            tag: Some("t".to_owned()),
            keys: vec!["k1".to_owned(), "k2".to_owned()],
            message_id: "01".to_owned(),
            message_type: MessageType::Fifo as i32,
            message_group: Some("g".to_owned()),
            queue_offset: Some(0),
            priority: Some(3),
            ..SystemProperties::default()
        }),
        body: "xyz".into(),
    };
    let bytes = message.encode_to_vec();
    let expected = b"\x0a\x08\x12\x06orders\x12\x06\x0a\x01a\x12\x01b\x1a\x1a\x0a\x01t\x12\x02k1\x12\x02k2\x1a\x0201\x30\x02\x70\x00\x8a\x01\x01g\xb0\x01\x03\x22\x03xyz";
    assert_eq!(bytes, expected);
    assert_eq!(Message::decode(&bytes[..]).unwrap(), message);
}

#[test]
fn times_have_seconds_and_nanoseconds() {
    for ms in [0, 1, 999, 1_000, -1, -1_500, 1_797_522_089_563] {
        assert_eq!((Duration::from_ms(ms).ms(), Timestamp::from_ms(ms).ms()), (ms, ms));
        assert!(Timestamp::from_ms(ms).nanos >= 0);
    }
    assert_eq!(Duration { seconds: i64::MAX, nanos: i32::MAX }.ms(), i64::MAX);
}

#[test]
fn an_unknown_enum_value_is_preserved_and_an_unknown_field_is_skipped() {
    // Field 90 of a later version, and a code that no version has.
    let status = Status::decode(&b"\x08\xb9\x60\x12\x02no\xd0\x05\x01"[..]).unwrap();
    assert_eq!((status.code, status.message.as_str()), (12_345, "no"));
    assert!(Code::try_from(status.code).is_err());
}

#[test]
fn the_generated_code_is_that_of_the_proto_files() {
    let sources = include_str!("../generated/sources.crc32");
    assert!(sources.contains("messaging.proto"));
    for (checksum, file) in sources.lines().map(|line| line.split_once(' ').unwrap()) {
        let text = std::fs::read(format!("{}/proto/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert_eq!(
            format!("{:08x}", crc32fast::hash(&text)),
            checksum,
            "{file} changed: run `just generate`"
        );
    }
}

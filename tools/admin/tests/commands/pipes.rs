//! `tail` and `produce`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};

use serde_json::{Value, json};

use crate::cli_fixture::{CliFixture, eventually, numbered_lines};

/// The application's fields of each exported message, by message group and in order.
fn by_group(export: &str) -> BTreeMap<String, Vec<Value>> {
    let mut groups = BTreeMap::<String, Vec<Value>>::new();
    for line in export.lines() {
        let mut message: Value = serde_json::from_str(line).unwrap();
        for member in [
            "topic",
            "brokerName",
            "queueId",
            "queueOffset",
            "bornTimestamp",
            "storeTimestamp",
            "systemProperties",
        ] {
            message.as_object_mut().unwrap().remove(member).unwrap();
        }
        groups.entry(message["messageGroup"].to_string()).or_default().push(message);
    }
    groups
}

#[test]
fn an_export_that_is_imported_loses_nothing() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.create_topic("from", 4);
    cli.create_topic("to", 3);
    let message = |number: usize| {
        let mut message = json!({
            "msgId": format!("id-{number}"), "tags": "täg", "keys": ["k", number.to_string()], "flag": 7,
            "messageGroup": format!("group-{}", number % 23), "properties": {"a": "\"\u{1b}\u{9b}\n"},
        });
        match number % 50 {
            0 => message["bodyBase64"] = "//4ACg==".into(),
            1 => (message["body"], message["compressed"]) = ("long\r\n".repeat(9_000).into(), true.into()),
            2 => (message["body"], message["rawCompression"]) = ("no zlib".into(), 3.into()),
            _ => message["body"] = format!("\u{7f} {number}").into(),
        }
        message
    };
    let mut sent = BTreeMap::<String, Vec<Value>>::new();
    (0..1_000)
        .map(message)
        .for_each(|one| sent.entry(one["messageGroup"].to_string()).or_default().push(one));
    let input: Vec<String> = (0..1_000).map(|number| message(number).to_string()).collect();
    let printed = cli.succeed("produce -t from --json", input.join("\r\n").as_bytes());
    assert_eq!(printed, "{\"topic\":\"from\",\"sent\":1000}\n");

    let export = cli.succeed("tail -t from -e --json", b"");
    assert!(export.contains("\"brokerName\":\"a\"") && export.contains("\"brokerName\":\"b\""));
    assert!(by_group(&export) == sent);
    cli.succeed("produce -t to --json", export.as_bytes());
    assert!(by_group(&cli.succeed("tail -t to -e --json", b"")) == sent);
    assert!(!cli.run("consumerProgress -g TOOLS_CONSUMER", b"").stdout.contains("from"));
}

#[test]
fn a_bad_line_ends_the_import_after_the_lines_before_it() {
    let cli = CliFixture::start(&["a", "b"], &[("maxMessageSize", "1024")]);
    let good: String =
        (0..300).map(|number| format!("{{\"body\":\"{number}\",\"messageGroup\":\"{number}\"}}\n")).collect();
    let long = |bytes| format!("{{\"body\":\"{}\"}}", "x".repeat(bytes));
    // Only the third bad line reaches the broker, which refuses it.
    for (topic, bad) in
        [("malformed", "{\"body\":".to_owned()), ("long", long(5 << 20)), ("refused", long(2_000))]
    {
        cli.create_topic(topic, 2);
        let output =
            cli.run(&format!("produce -t {topic} --json"), format!("{good}{bad}\n{good}").as_bytes());
        assert_eq!((output.code, output.stdout.as_str()), (1, ""));
        assert!(output.stderr.starts_with("mqadmin produce: line 301: "), "{}", output.stderr);
        assert!(
            output.stderr.ends_with("Sent 300 messages: lines 1 to 300. No other line was sent.\n"),
            "{}",
            output.stderr
        );
        assert_eq!(cli.succeed(&format!("tail -t {topic} -e"), b"").lines().count(), 300);
    }
}

#[test]
fn tail_starts_and_ends_where_its_options_say() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.create_topic("T", 2);
    cli.succeed("produce -t T -b b -i 0 -c old", numbered_lines(0..600).as_bytes());
    let newest: Value = serde_json::from_str(&cli.succeed("tail -t T -l 1 -e --json", b"")).unwrap();
    let later = newest["storeTimestamp"].as_i64().unwrap() + 1;
    eventually("the clock advances", || jiff::Timestamp::now().as_millisecond() > later);
    cli.succeed("produce -t T -b a -i 1", numbered_lines(600..605).as_bytes());
    for (options, expected) in [
        ("-e", 0..605),
        ("--from 1h -e", 0..605),
        ("--from start -c 3", 0..3),
        ("--from end -e", 0..0),
        (&format!("--from {later} -e"), 600..605),
        ("-l 8 -e", 597..605),
        ("-l 9999 -e", 0..605),
        ("-l 2 -s old -e", 598..600),
        ("-b a -e", 600..605),
        ("-c 0", 0..0),
    ] {
        assert_eq!(cli.succeed(&format!("tail -t T {options}"), b""), numbered_lines(expected), "{options}");
    }
}

#[test]
fn both_commands_outlast_a_restart_and_tail_ends_with_its_reader() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("T", 2);
    let (mut tail, mut produce) = (cli.spawn("tail -t T --from start"), cli.spawn("produce -t T -g one"));
    let (mut input, mut output) =
        (produce.stdin.take().unwrap(), BufReader::new(tail.stdout.take().unwrap()).lines());
    let mut read = |count| output.by_ref().take(count).map(|line| line.unwrap() + "\n").collect::<String>();
    input.write_all(numbered_lines(0..100).as_bytes()).unwrap();
    assert_eq!(read(100), numbered_lines(0..100));

    // The broker returns at another address, and a new one joins.
    cli.stop_broker();
    input.write_all(numbered_lines(100..200).as_bytes()).unwrap();
    drop(input);
    cli.start_broker("a", &[]);
    assert_eq!(read(100), numbered_lines(100..200));
    assert!(produce.wait().unwrap().success());
    cli.start_broker("b", &[]);
    cli.create_topic("T", 2);
    cli.succeed("produce -t T -b b", b"200");
    assert_eq!(read(1), "200\n");

    drop(output);
    eventually("tail ends", || tail.try_wait().unwrap().is_some());
    assert!(tail.wait().unwrap().success());
}

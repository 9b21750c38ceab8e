//! A change with an impact on a client or a message needs `--force`; a harmless one does not.

use std::assert_matches;
use std::time::Duration;

use admin::change::{
    ChangeError, ChangePlan, ChangeTargets, ResourceChange, ResourceSpec, TopicFields, WriteMode,
};
use admin::session::Session;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use trireme_client::{
    Client, ClientConfig, ConsumeOutcome, ConsumerConfig, Message, Producer, ProducerConfig, PushConsumer,
};

use crate::cli_fixture::{CliFixture, eventually};

impl CliFixture {
    /// Asserts that a command is refused for this reason, and changes nothing.
    fn assert_needs_force(&self, line: &str, reason: &str) {
        let before = self.succeed("exportResources", b"");
        let output = self.run(line, b"");
        assert!(output.code == 1 && output.stdout.is_empty(), "{line}: {output:?}");
        assert!(output.stderr.contains(reason) && output.stderr.contains("--force"), "{line}: {output:?}");
        assert_eq!(self.succeed("exportResources", b""), before);
    }

    fn store_message(&self, topic: &str, queue: u32) {
        self.succeed(&format!("sendMessage -t {topic} -b a -i {queue} -p stored"), b"");
        eventually("the message is in its queue", || {
            self.run(&format!("tail {topic} -e"), b"").stdout == "stored\n"
        });
    }

    fn client(&self) -> Client {
        let config = ClientConfig::new(&self.name_server.local_addr().to_string());
        self.runtime.block_on(async { Client::start(config) }).unwrap()
    }
}

#[test]
fn hiding_unread_messages_needs_force_and_hiding_read_ones_does_not() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 4);
    cli.store_message("orders", 2);
    cli.succeed("updateTopic orders -r 3 -w 3", b"");
    cli.assert_needs_force("updateTopic orders -r 2 -w 2", "hides 1 unread message.");
    cli.succeed("updateSubGroup billing", b"");
    cli.succeed("resetOffsetByTime -g billing -t orders -s start", b"");
    let closed = "updateTopicPerm -c DefaultCluster -t orders -p 2";
    cli.assert_needs_force(closed, "hides 1 unread message of group billing");
    cli.succeed(&format!("{closed} --force"), b"");
    cli.succeed("updateTopic orders -p 6", b"");
    cli.succeed("resetOffsetByTime -g billing -t orders -s end", b"");
    cli.succeed("updateTopic orders -r 2 -w 2", b"");
}

#[test]
fn moving_the_keys_of_an_ordered_topic_needs_force_once_it_has_had_a_message() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.succeed("updateTopic ledger -r 2 -w 2 -a +message.type=FIFO", b"");
    cli.create_topic("ledger", 4);
    cli.store_message("ledger", 0);
    for line in
        ["updateTopic ledger -r 8 -w 8", "updateTopic ledger -b b -w 2", "updateTopic ledger -b b -p 4"]
    {
        cli.assert_needs_force(line, "keys move");
    }
    for harmless in ["-r 8", "-p 4", "-p 6", "-a +dedup.window=60", "-w 8 --force"] {
        cli.succeed(&format!("updateTopic ledger {harmless}"), b"");
    }
}

#[test]
fn deleting_what_has_unread_messages_needs_force_and_a_new_group_inherits_nothing() {
    let cli = CliFixture::start(&["a"], &[]);
    for topic in ["orders", "%RETRY%billing", "%DLQ%billing"] {
        cli.create_topic(topic, 1);
    }
    cli.succeed("updateSubGroup billing", b"");
    cli.succeed("updateSendLimit -t orders -m 1000", b"");
    cli.store_message("orders", 0);
    cli.store_message("%DLQ%billing", 0);
    cli.succeed("resetOffsetByTime -g billing -t orders -s start", b"");
    let (topic, group) =
        ("deleteTopic -c DefaultCluster -t orders", "deleteSubGroup -c DefaultCluster -g billing");
    cli.assert_needs_force(topic, "1 unread message of group billing");
    cli.assert_needs_force(group, "it has 1 unread message, and it has 1 open dead letter");

    cli.succeed(&format!("{group} --force"), b"");
    cli.succeed("updateSubGroup billing", b"");
    cli.succeed(group, b"");
    assert!(!cli.succeed("topicList", b"").contains("billing"));
    let deleted = cli.run(&format!("{topic} --force"), b"");
    assert!(deleted.stdout.contains("confirmed with --force: topic orders on a"), "{deleted:?}");
    assert!(deleted.code == 0 && deleted.stderr.contains("has no configuration file"), "{deleted:?}");
    cli.create_topic("orders", 1);
    assert!(!cli.succeed("exportResources", b"").contains("sendLimit"));
    cli.succeed(topic, b"");
}

#[test]
fn deleting_what_a_client_uses_needs_force() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 1);
    cli.create_topic("reminders", 1);
    let client = cli.client();
    let _running = cli.runtime.block_on(async {
        let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
        let message = Message::new("reminders", "later").with_delay(Duration::from_secs(3_600));
        producer.send(message).await.unwrap();
        let config = ConsumerConfig::new("billing").subscribe("orders", "*");
        PushConsumer::start_concurrent(&client, config, async |_| ConsumeOutcome::Success).await.unwrap()
    });
    eventually("the consumer is connected", || cli.run("consumerConnection -g billing", b"").code == 0);
    cli.assert_needs_force("deleteTopic -c DefaultCluster -t reminders", "1 delayed message");
    cli.assert_needs_force(
        "deleteTopic -c DefaultCluster -t orders",
        "group billing has a connected consumer",
    );
    cli.assert_needs_force("deleteSubGroup -c DefaultCluster -g billing", "1 connected consumer");
}

#[test]
fn a_creation_overwrites_nothing_and_an_update_creates_nothing() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.succeed("updateTopic half -b a -r 4 -w 4", b"");
    cli.runtime.block_on(async {
        let session = Session::start(Some(&cli.name_server.local_addr().to_string()), None, None);
        let targets = ChangeTargets::for_cluster(&session, None).await.unwrap();
        let change = async |name: &str, mode, queues| {
            let change = ResourceChange::Topic(ResourceSpec::new(
                name,
                mode,
                TopicFields { queues: Some(queues), ..TopicFields::default() },
            ));
            let applied = ChangePlan::build(&session, &targets, &[change])
                .await?
                .apply(&session, false)
                .await?
                .into_result()?;
            Ok::<_, ChangeError>(Vec::from_iter(applied.into_iter().map(|one| one.broker)))
        };
        assert_matches!(change("half", WriteMode::Create, 8).await, Err(ChangeError::AlreadyExists { .. }));
        assert_eq!(change("half", WriteMode::Update, 6).await.unwrap(), ["a"]);
        assert_eq!(change("half", WriteMode::Create, 6).await.unwrap(), ["b"]);
        assert_matches!(change("half", WriteMode::Create, 6).await, Err(ChangeError::AlreadyExists { .. }));
        assert_matches!(change("gone", WriteMode::Update, 8).await, Err(ChangeError::NotFound { .. }));
        assert_matches!(
            change("DefaultCluster", WriteMode::Put, 8).await,
            Err(ChangeError::SystemResource { .. })
        );
    });
}

#[test]
fn deleting_retries_or_open_transactions_needs_force() {
    let cli = CliFixture::start(&["a"], &[]);
    for topic in ["%RETRY%due", "%RETRY%waiting", "payments", "idle"] {
        cli.create_topic(topic, 1);
    }
    cli.succeed("updateSubGroup due", b"");
    cli.succeed("updateSubGroup waiting", b"");
    cli.store_message("%RETRY%due", 0);
    cli.runtime.block_on(async {
        let (session, address) = (Session::start(None, None, None), cli.brokers[0].local_addr().to_string());
        for (topic, flag, properties) in [
            ("%RETRY%waiting", 0, "DELAY\u{1}18\u{2}"),
            ("payments", sys_flag::TRANSACTION_PREPARED, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}shop\u{2}"),
        ] {
            let fields = [
                ("a", "shop"),
                ("b", topic),
                ("c", "TBW102"),
                ("d", "1"),
                ("e", "0"),
                ("g", "1"),
                ("h", "0"),
            ];
            let send = RemotingCommand::request(RequestCode::SendMessageV2).with_body("body");
            let send = fields.into_iter().fold(send, |send, (key, value)| send.with_ext(key, value));
            session
                .call(&address, send.with_ext("f", &flag.to_string()).with_ext("i", properties))
                .await
                .unwrap();
        }
    });
    cli.assert_needs_force("deleteSubGroup -c DefaultCluster -g due", "1 due retry message");
    cli.assert_needs_force("deleteSubGroup -c DefaultCluster -g waiting", "1 delayed retry message");
    cli.assert_needs_force("deleteTopic -c DefaultCluster -t payments", "1 open transaction");
    cli.succeed("deleteTopic -c DefaultCluster -t idle", b"");
}

#[test]
fn a_file_changes_no_order_configuration_and_takes_no_mistyped_retry_policy() {
    let cli = CliFixture::start(&["a"], &[]);
    let write = |name: &str, text: &str| std::fs::write(cli.directory.path().join(name), text).unwrap();
    cli.succeed("updateOrderConf -t kept -m put -v a:2", b"");
    write("topics.json", r#"[{"topicName":"kept","order":true},{"topicName":"new","order":true}]"#);
    cli.succeed("updateTopicList -f topics.json", b"");
    assert!(cli.succeed("updateOrderConf -t kept -m get", b"").contains("a:2"));
    assert!(!cli.run("updateOrderConf -t new -m get", b"").stdout.contains("a:"));
    for (policy, code) in
        [("{nxt: [1000]}", 1), ("{next: [5s]}", 1), ("[1000]", 1), ("{next: 1000}", 1), ("{next: [1000]}", 0)]
    {
        let policy = format!("{{type: CUSTOMIZED, customizedRetryPolicy: {policy}}}");
        write("groups.yaml", &format!("groups:\n  billing:\n    groupRetryPolicy: {policy}\n"));
        assert_eq!(cli.run("applyResources -f groups.yaml", b"").code, code, "{policy}");
    }
}

#[test]
fn a_message_in_a_write_queue_above_the_read_queues_counts_as_unread() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 4);
    cli.succeed("updateSubGroup billing", b"");
    cli.succeed("resetOffsetByTime -g billing -t orders -s end", b"");
    cli.store_message("orders", 3);
    assert_eq!(cli.run("updateTopic orders -r 2 -w 4 --force", b"").code, 0);
    cli.assert_needs_force("deleteTopic -c DefaultCluster -t orders", "1 unread message of group billing");
}

#[test]
fn a_deletion_counts_the_unread_messages_of_queues_that_a_shrink_has_hidden() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.succeed("updateSubGroup billing", b"");
    for (topic, position) in [("unread", "start"), ("read", "end")] {
        cli.create_topic(topic, 64);
        cli.succeed(&format!("sendMessage -t {topic} -b a -i 12 -p first"), b"");
        cli.succeed(&format!("sendMessage -t {topic} -b a -i 60 -p second"), b"");
        eventually("both are in their queues", || {
            cli.run(&format!("tail {topic} -e"), b"").stdout.lines().count() == 2
        });
        cli.succeed(&format!("resetOffsetByTime -g billing -t {topic} -s {position}"), b"");
        cli.succeed(&format!("updateTopic {topic} -r 2 -w 2 --force"), b"");
    }
    cli.assert_needs_force("deleteTopic -c DefaultCluster -t unread", "2 unread messages of group billing");
    cli.succeed("deleteTopic -c DefaultCluster -t read", b"");
}

#[test]
fn closing_a_topic_to_consumers_needs_force_while_delayed_messages_wait_for_it() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("reminders", 2);
    cli.create_topic("idle", 2);
    let client = cli.client();
    cli.runtime.block_on(async {
        let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
        producer
            .send(Message::new("reminders", "later").with_delay(Duration::from_secs(3_600)))
            .await
            .unwrap();
    });
    cli.assert_needs_force("updateTopicPerm -c DefaultCluster -t reminders -p 0", "1 delayed message");
    cli.succeed("updateTopicPerm -c DefaultCluster -t idle -p 0", b"");
    cli.succeed("updateTopic reminders -r 1 -w 1 -p 4", b"");
}

#[test]
fn deleting_a_group_or_topic_needs_force_while_rocketmqs_pop_retry_topic_has_a_message() {
    let cli = CliFixture::start(&["a"], &[]);
    for topic in ["orders", "refunds", "%RETRY%billing_orders", "%RETRY%billing_refunds"] {
        cli.create_topic(topic, 1);
    }
    cli.succeed("updateSubGroup billing", b"");
    // A broker accepts a send to a retry topic only while the matching consumer group exists.
    cli.succeed("updateSubGroup billing_orders", b"");
    cli.store_message("%RETRY%billing_orders", 0);
    cli.succeed("deleteSubGroup -b a -g billing_orders -r false --force", b"");
    let reason = "topic %RETRY%billing_orders on a would be deleted, and it has 1 unread message";
    cli.assert_needs_force("deleteTopic -c DefaultCluster -t orders", reason);
    cli.assert_needs_force("deleteSubGroup -c DefaultCluster -g billing", reason);
    cli.succeed("deleteTopic -c DefaultCluster -t refunds", b"");
    let topics = cli.succeed("topicList", b"");
    assert!(topics.contains("billing_orders") && !topics.contains("refunds"), "{topics}");
}

#[test]
fn a_reset_to_a_time_skips_unread_messages_only_if_that_is_explicit() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 1);
    cli.store_message("orders", 0);
    cli.succeed("updateSubGroup billing", b"");
    let reset = |options: &str| cli.run(&format!("resetOffsetByTime -g billing -t orders {options}"), b"");
    assert_eq!(reset("-s 2999-01-01T00:00").code, 0, "a new group begins anywhere");
    for explicit_skip in ["-s now", "-s end", "-s 0s -b a -q 0 -o 1", "-s 20270105203000 -f true"] {
        assert_eq!(reset("-s 1h").code, 0);
        for implicit_skip in
            ["-s 20270105203000", "-s 2999-01-01T00:00 -f false", "-s 2999-01-01T00:00 -b a -q 0"]
        {
            let output = reset(implicit_skip);
            assert!(output.code == 1 && output.stderr.contains("would skip 1 unread message"), "{output:?}");
        }
        assert_eq!(reset(explicit_skip).code, 0, "{explicit_skip}");
        assert!(cli.succeed("consumerProgress -g billing", b"").contains("Diff Total: 0"));
    }
}

#[test]
fn deleting_the_offsets_of_one_topic_needs_force_while_it_is_unread_or_subscribed() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.succeed("updateSubGroup billing", b"");
    for topic in ["orders", "clicks", "refunds"] {
        cli.create_topic(topic, 1);
        cli.succeed(&format!("resetOffsetByTime -g billing -t {topic} -s start"), b"");
    }
    cli.store_message("clicks", 0);
    let client = cli.client();
    let _running = cli.runtime.block_on(async {
        let config = ConsumerConfig::new("billing").subscribe("orders", "*");
        PushConsumer::start_concurrent(&client, config, async |_| ConsumeOutcome::Success).await.unwrap()
    });
    let delete = |rest: &str| format!("deleteConsumerOffset -c DefaultCluster -g billing -t {rest}");
    eventually("the consumer is connected", || cli.run("consumerConnection -g billing", b"").code == 0);
    cli.assert_needs_force(&delete("orders"), "a connected consumer subscribes");
    cli.assert_needs_force(
        &delete("clicks"),
        "in topic clicks on a would be deleted, and it has 1 unread message",
    );
    for rest in ["refunds", "clicks --force"] {
        assert_eq!(cli.succeed(&delete(rest), b"").matches("success").count(), 2);
    }
    let progress = cli.succeed("consumerProgress -g billing", b"");
    assert!(
        progress.contains("orders") && !progress.contains("clicks") && !progress.contains("refunds"),
        "{progress}"
    );

    let again = cli.run(&delete("clicks"), b"");
    assert!(again.code == 0 && again.stderr.contains("has no offsets in topic clicks"), "{again:?}");
    let retries = cli.run(&delete("%RETRY%billing --force"), b"");
    assert!(retries.code == 1 && retries.stderr.contains("not its retry topic"), "{retries:?}");
}

//! `addBroker`, `drainBroker` and `forgetBroker`.

use admin::session::Session;
use protocol::{RemotingCommand, RequestCode};

use crate::cli_fixture::{CliFixture, eventually};

/// Sends a request to `cli.brokers[broker]`. `fields` are `name=value` pairs, separated by spaces.
fn exchange(cli: &CliFixture, broker: usize, code: RequestCode, fields: &str) -> RemotingCommand {
    let fields = fields.split(' ').map(|field| field.split_once('=').unwrap());
    let request =
        fields.fold(RemotingCommand::request(code), |request, (name, value)| request.with_ext(name, value));
    let address = cli.brokers[broker].local_addr().to_string();
    cli.runtime.block_on(async {
        Session::start(Some(""), None, None)
            .call_allowing_error_code(&address, request.with_body("body"))
            .await
            .unwrap()
    })
}

fn call(cli: &CliFixture, broker: usize, code: RequestCode, fields: &str) -> RemotingCommand {
    let response = exchange(cli, broker, code, fields);
    assert_eq!(response.code, 0, "{fields}: {response:?}");
    response
}

/// Sends a message to the first broker, and returns its position in the log.
fn send(cli: &CliFixture, topic: &str, sys_flag: i32, properties: &[(&str, &str)]) -> i64 {
    let properties: String =
        properties.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect();
    let fields = format!(
        "producerGroup=shop topic={topic} defaultTopic=TBW102 defaultTopicQueueNums=1 queueId=0 sysFlag={sys_flag} \
         bornTimestamp=1 flag=0 properties={properties}"
    );
    let response = call(cli, 0, RequestCode::SendMessage, &fields);
    let id = response.ext_fields.get("msgId").unwrap();
    i64::from_str_radix(&id[id.len() - 16..], 16).unwrap()
}

fn commit(cli: &CliFixture, broker: usize, group: &str, offset: i64) {
    commit_in(cli, broker, group, "orders", offset);
}

pub fn commit_in(cli: &CliFixture, broker: usize, group: &str, topic: &str, offset: i64) {
    let fields = format!("consumerGroup={group} topic={topic} queueId=0 commitOffset={offset}");
    call(cli, broker, RequestCode::UpdateConsumerOffset, &fields);
}

fn permission(cli: &CliFixture, broker: usize) -> char {
    let settings = cli.succeed(&format!("getBrokerConfig -b {}", cli.brokers[broker].local_addr()), b"");
    settings
        .lines()
        .find(|line| line.starts_with("brokerPermission"))
        .unwrap()
        .trim_end()
        .chars()
        .last()
        .unwrap()
}

fn is_writable(cli: &CliFixture, broker: usize) -> bool {
    permission(cli, broker) == '6'
}

#[test]
fn a_drain_waits_for_every_kind_of_message_and_names_what_is_lost() {
    let cli = CliFixture::start(&["a", "b"], &[("enableLmq", "true"), ("enableMultiDispatch", "true")]);
    let a = cli.brokers[0].local_addr();
    cli.create_topic("orders", 1);
    for line in [
        "updateSubGroup -g billing",
        "updateSubGroup -g elsewhere",
        "updateSubGroup -g popping",
        &format!("updateTopic -b {a} -t lonely"),
        "updateTopic -t chats -a +message.type=LITE",
        "updateSubGroup -g agents --attributes +lite.bind.topic=chats,+lite.sub.wildcard=true",
        "updateTopic -t rooms -a +message.type=LITE",
        "updateSubGroup -g guests --attributes +lite.bind.topic=rooms",
    ] {
        cli.succeed(line, b"");
    }
    let position = send(&cli, "orders", 0, &[]);
    commit(&cli, 0, "billing", 1);
    commit(&cli, 1, "elsewhere", 0);
    let send_back = |level: i32| {
        let fields = format!("offset={position} group=billing delayLevel={level} unitMode=false");
        call(&cli, 0, RequestCode::ConsumerSendMsgBack, &fields);
    };
    send_back(18);
    send_back(-1);
    let pop = "consumerGroup=popping topic=orders queueId=-1 maxMsgNums=1 invisibleTime=3600000 pollTime=0 bornTime=0 initMode=0";
    eventually("the message is popped", || exchange(&cli, 0, RequestCode::PopMessage, pop).code == 0);
    send(&cli, "orders", 0, &[("TIMER_DELAY_SEC", "3600")]);
    send(&cli, "orders", 4, &[("TRAN_MSG", "true"), ("PGROUP", "shop"), ("UNIQ_KEY", "half")]);
    send(&cli, "chats", 0, &[("__LITE_TOPIC", "session-1")]);
    send(&cli, "rooms", 0, &[("__LITE_TOPIC", "without-a-subscriber")]);
    send(&cli, "lonely", 0, &[]);

    let pending = [
        "1 delayed message, retries included",
        "1 message with a delivery time",
        "1 open transaction",
        "1 message of topic orders for group elsewhere, which is offline",
        "1 message of topic orders for group popping",
        "1 message of topic chats for group agents",
        "1 message of topic rooms for group guests",
    ];
    let lost = [
        "1 dead letter of group billing",
        "1 message of topic lonely, which no group",
        "topic lonely, which no other",
    ];
    eventually("the plan names everything", || {
        let plan = cli.succeed("drainBroker a --dryRun", b"");
        pending.iter().chain(&lost).all(|line| plan.contains(line)) && !plan.contains("for group billing")
    });
    assert!(is_writable(&cli, 0));
    let drain = cli.run("drainBroker -b a --quietTime 0 -t 0 --ignoreGroups elsewhere --abandonTopics", b"");
    assert!(
        drain.code == 1 && drain.stderr.contains(pending[0]) && !drain.stderr.contains("elsewhere"),
        "{drain:?}"
    );
    assert!(!is_writable(&cli, 0) && is_writable(&cli, 1));
    // A consumer's send-back must still be accepted during the drain.
    send_back(18);
    eventually("its retry counts", || {
        cli.succeed("drainBroker a --dryRun", b"").contains("2 delayed messages")
    });
}

#[test]
fn a_drain_follows_a_delayed_message_into_its_queue_and_ends_when_it_is_consumed() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.create_topic("orders", 1);
    cli.succeed("updateSubGroup billing", b"");
    commit(&cli, 0, "billing", 0);
    send(&cli, "orders", 0, &[("DELAY", "1")]);
    send(&cli, "orders", 0, &[("TIMER_DELAY_SEC", "1")]);
    let mut drain = cli.spawn("drainBroker -b a --quietTime 0 -t 300");
    eventually("both are due", || {
        cli.succeed("drainBroker a --dryRun", b"").contains("2 messages of topic orders")
    });
    assert!(drain.try_wait().unwrap().is_none());
    commit(&cli, 0, "billing", 2);
    let output = drain.wait_with_output().unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("Done: a"),
        "{output:?}"
    );
}

#[test]
fn a_drain_waits_for_a_group_that_has_read_a_light_queue_only_at_another_broker_name() {
    let cli = CliFixture::start(&["a", "b"], &[("enableLmq", "true"), ("enableMultiDispatch", "true")]);
    cli.create_topic("orders", 1);
    cli.succeed("updateSubGroup slow", b"");
    let fields = "producerGroup=shop topic=orders defaultTopic=TBW102 defaultTopicQueueNums=1 queueId=0 sysFlag=0 bornTimestamp=1 \
                  flag=0 properties=INNER_MULTI_DISPATCH\u{1}%LMQ%box\u{2}";
    for broker in [0, 1] {
        call(&cli, broker, RequestCode::SendMessage, fields);
    }
    let commit = "consumerGroup=slow topic=%LMQ%box queueId=0 commitOffset=1";
    eventually("the drain waits for the group", || {
        exchange(&cli, 1, RequestCode::UpdateConsumerOffset, commit);
        cli.succeed("drainBroker a --dryRun", b"").contains("%LMQ%box for group slow")
    });
}

#[test]
fn produce_keeps_the_message_groups_of_a_broker_name_that_is_down_until_forget_broker() {
    let mut cli = CliFixture::start(&["a", "b"], &[]);
    cli.succeed("updateTopic -t steps -r 2 -w 2 -o true", b"");
    eventually("both have the topic", || cli.run("topicRoute -t steps", b"").stdout.contains("\"b\""));
    cli.stop_broker();
    eventually("b is down", || cli.run("forgetBroker b --dryRun", b"").stdout.contains("forgets it"));
    let is_sent =
        |group| cli.run(&format!("produce -t steps -g order-{group} --timeout 0"), b"m\n").code == 0;
    let sent = (0..8).filter(|group| is_sent(*group)).count();
    assert!((1..8).contains(&sent), "{sent}");
    assert_eq!(cli.run("produce -t steps --timeout 0", "without a key\n".repeat(1_000).as_bytes()).code, 0);
    assert!(cli.run("drainBroker b", b"").stderr.contains("mqadmin forgetBroker -b b"));
    cli.succeed("forgetBroker b", b"");
    assert!((0..8).all(is_sent));
}

#[test]
fn a_broker_name_that_is_down_blocks_a_drain_until_forget_broker() {
    let mut cli = CliFixture::start(&["a", "b"], &[]);
    let running = cli.run("forgetBroker b", b"");
    assert!(running.code == 1 && running.stderr.contains("b is registered"), "{running:?}");
    cli.stop_broker();
    eventually("b is down", || cli.run("forgetBroker b --dryRun", b"").stdout.contains("forgets it"));
    let drain = cli.run("drainBroker a --quietTime 0 -t 0", b"");
    assert!(drain.code == 1 && drain.stderr.contains("b is down"), "{drain:?}");
    assert!(cli.succeed("forgetBroker b", b"").contains("has forgotten b"));
    assert!(cli.succeed("forgetBroker b", b"").contains("No name server remembers b"));
    assert!(!cli.run("doctor --json -p 0", b"").stdout.contains("broker-down"));
    cli.succeed("drainBroker a --quietTime 0 -t 300", b"");
}

#[test]
fn an_added_broker_name_opens_only_with_the_metadata_and_with_offsets_for_groups_that_are_offline() {
    let mut cli = CliFixture::start(&["a"], &[]);
    for line in [
        "updateTopic orders -r 2 -w 2 -a +message.type=NORMAL",
        "updateTopic ledger -r 1 -w 1 -a +message.type=FIFO",
        "updateSubGroup billing -r 3",
        "setConsumeMode -t orders -g billing -m POP",
        "updateSendLimit -t orders -m 1000",
        "updateSendLimit -t ledger -m 10",
        "createUser -u shop -p 12345678",
        "createAcl -s User:shop -r Topic:orders -a Pub -d Allow",
    ] {
        cli.succeed(line, b"");
    }
    commit(&cli, 0, "billing", 0);
    cli.start_broker("b", &[("brokerPermission", "4"), ("sendLimits", "topic:ledger,messages=20")]);
    let b = cli.brokers[1].local_addr();
    // Without authentication no broker returns a password.
    let refused = cli.run("addBroker b", b"");
    assert!(refused.code == 1 && refused.stderr.contains("is missing the user shop"), "{refused:?}");
    cli.succeed(&format!("createUser -b {b} -u shop -p 12345678"), b"");
    let plan = cli.succeed("addBroker b --dryRun", b"");
    assert!(
        plan.contains("1 topic: orders") && plan.contains("ledger is left out") && !is_writable(&cli, 1),
        "{plan}"
    );

    let added = cli.succeed("addBroker b", b"");
    assert!(is_writable(&cli, 1) && added.contains("1 consume mode"), "{added}");
    assert!(cli.succeed(&format!("getAcl -b {b} -s User:shop"), b"").contains("Topic:orders"));
    let settings = cli.succeed(&format!("getBrokerConfig -b {b}"), b"");
    assert!(settings.contains("topic:ledger,messages=20;topic:orders,messages=1000"), "{settings}");
    for queue in 0..2 {
        let fields = format!("consumerGroup=billing topic=orders queueId={queue} setZeroIfNotFound=false");
        assert_eq!(
            call(&cli, 1, RequestCode::QueryConsumerOffset, &fields).ext_fields.get("offset"),
            Some("0")
        );
    }
    let again = cli.succeed("addBroker b", b"");
    assert!(again.contains("nothing is missing"), "{again}");
    cli.succeed(&format!("updateSubGroup -b {b} -g billing -r 16"), b"");
    let wrong_target = cli.run("addBroker a", b"");
    assert!(
        wrong_target.code == 1 && wrong_target.stderr.contains("would be overwritten: billing"),
        "{wrong_target:?}"
    );
}

#[test]
fn a_drain_stops_before_it_cuts_off_the_producers_of_a_topic() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    for line in [
        "updateTopic -b a -t payments",
        "updateTopic -b a -t archive -p 4",
        "updateTopic -b b -t payments -p 4",
    ] {
        cli.succeed(line, b"");
    }
    let is_refused = || cli.succeed("drainBroker a --dryRun", b"").contains("a stays open");
    eventually("the topic has its route", is_refused);
    let refused = cli.run("drainBroker a --quietTime 0 -t 300", b"");
    assert!(refused.code == 1 && refused.stderr.contains("would fail: payments."), "{refused:?}");
    assert!(is_writable(&cli, 0));
    cli.succeed("updateTopic -b b -t payments -p 6", b"");
    eventually("b takes the topic", || !is_refused());
    cli.succeed("drainBroker a --quietTime 0 -t 300", b"");
}

#[test]
fn a_repeated_addition_finishes_a_waiting_broker_name_and_leaves_an_open_or_drained_one_alone() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    let has_topic = |topic: &str| cli.succeed(&format!("topicRoute -t {topic}"), b"").contains("\"b\"");
    let set_permission =
        |value: i32| cli.succeed(&format!("updateBrokerConfig -b b -k brokerPermission -v {value}"), b"");
    cli.succeed("updateTopic -b a -t orders", b"");
    assert!(cli.succeed("addBroker b --ifNew", b"").contains("nothing was changed"));
    set_permission(4);
    cli.succeed("addBroker b --ifNew", b"");
    assert!(!has_topic("orders") && !is_writable(&cli, 1));

    // A setup script may create a topic on a waiting broker name.
    set_permission(5);
    cli.succeed("updateTopic -b b -t early", b"");
    cli.succeed("addBroker b --ifNew", b"");
    assert!(has_topic("orders") && is_writable(&cli, 1));

    cli.succeed("updateTopic -b a -t later", b"");
    assert!(cli.succeed("addBroker b --ifNew", b"").contains("nothing was changed"));
    assert!(!has_topic("later"));
}

#[test]
fn a_name_with_the_inherit_bit_is_not_new_after_a_drain_and_keeps_the_bit_when_added_by_hand() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    cli.succeed("updateBrokerConfig -b b -k brokerPermission -v 5", b"");
    cli.succeed("addBroker b", b"");
    assert_eq!(permission(&cli, 1), '7');
    cli.succeed("drainBroker b --quietTime 0 -t 300", b"");
    assert!(cli.succeed("addBroker b --ifNew", b"").contains("nothing was changed"));
    assert_eq!(permission(&cli, 1), '4');
}

#[test]
fn an_added_broker_name_gets_no_setting_that_loses_messages() {
    let existing_settings = [
        ("fileReservedTime", "48"),
        ("cleanFileForciblyEnable", "true"),
        ("flushDiskType", "ASYNC_FLUSH"),
        ("filterChangeWaitSeconds", "600"),
    ];
    let mut cli = CliFixture::start(&["a"], &existing_settings);
    cli.create_topic("orders", 1);
    cli.start_broker("b", &[("brokerPermission", "4")]);
    let added = cli.succeed("addBroker b", b"");
    for (key, value) in existing_settings {
        let note = added.lines().find(|line| line.contains(&format!("{key}={value}"))).expect(key);
        assert!(note.ends_with("it keeps the safe default"), "{added}");
    }
}

#[test]
fn an_added_broker_name_gets_the_shared_settings_or_a_note_about_each() {
    let existing_settings =
        [("fileReservedTime", "720"), ("timerWheelEnable", "false"), ("deleteWhen", "02")];
    let mut cli = CliFixture::start(&["a"], &existing_settings);
    cli.create_topic("orders", 1);
    cli.start_broker("b", &[("brokerPermission", "4"), ("deleteWhen", "03")]);
    let added = cli.succeed("addBroker b", b"");
    for line in
        ["1 setting: fileReservedTime=+720", "others have timerWheelEnable=false", "it has deleteWhen=03"]
    {
        assert!(added.contains(line), "{added}");
    }
    for change in ["fileReservedTime -v 1", "transactionCheckMax -v 1"] {
        cli.succeed(&format!("updateBrokerConfig -b a -k {change}"), b"");
    }
    let in_use = cli.succeed("addBroker b", b"");
    assert!(
        in_use.contains("nothing is missing") && in_use.contains("it keeps fileReservedTime=+720"),
        "{in_use}"
    );
}

#[test]
fn an_added_broker_name_gets_no_ordered_topic_if_the_order_is_to_be_kept() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 1);
    cli.succeed("updateTopic shipments -r 2 -w 2 -a +message.type=FIFO", b"");
    cli.start_broker("b", &[("brokerPermission", "4")]);
    let added = cli.succeed("addBroker b --keepOrder", b"");
    assert!(added.contains("1 topic: orders") && added.contains("shipments is left out"), "{added}");
    let rest = cli.succeed("addBroker b --dryRun", b"");
    assert!(rest.contains("1 topic: shipments") && rest.contains("can break their order"), "{rest}");
}

#[test]
fn the_check_of_a_drain_closes_no_broker() {
    let cli = CliFixture::start(&["a", "b"], &[]);
    let check = "drainBroker -b b --check --quietTime 0";
    for _ in 0..2 {
        let output = cli.run(check, b"");
        assert!(output.code == 1 && output.stderr.contains("it accepts sends"), "{output:?}");
    }
    cli.succeed("drainBroker -b b --quietTime 0", b"");
    assert!(cli.succeed(check, b"").ends_with("b is drained.\n"));
}

//! Brokers, times and groups are written the same way in every command.

use crate::cli_fixture::{CliFixture, eventually};

#[test]
fn a_broker_is_given_by_name_or_by_address() {
    let cli = CliFixture::start(&["first", "second"], &[]);
    cli.create_topic("orders", 1);
    let address = cli.brokers[1].local_addr();
    for command in [
        "getBrokerConfig -b",
        "updateSubGroup -g billing -b",
        "ready -a",
        "addWritePerm -b",
        "tail orders -e -b",
    ] {
        let by_name = cli.succeed(&format!("{command} second"), b"");
        assert_eq!(cli.succeed(&format!("{command} {address}"), b""), by_name, "{command}");
    }
    assert!(
        cli.succeed(&format!("addWritePerm -b localhost:{}", address.port()), b"").contains("broker[second]")
    );
    let mistyped = cli.run("brokerStatus -b secnod", b"");
    assert!(mistyped.code == 1 && mistyped.stderr.contains("did you mean second?"), "{mistyped:?}");
}

#[test]
fn a_group_that_was_never_online_is_known_and_is_reset_to_any_time_of_tail() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 1);
    cli.succeed("sendMessage -t orders -p one", b"");
    eventually("the message is in its queue", || cli.succeed("tail orders -e", b"") == "one\n");
    assert!(cli.run("consumerProgress -g billing", b"").stderr.contains("is unknown"));
    cli.succeed("updateSubGroup billing", b"");
    for (time, lag) in [("2h", 1), ("end", 0), ("start", 1), ("2999-01-01T00:00 -f true", 0)] {
        cli.succeed(&format!("resetOffsetByTime -g billing -t orders -s {time}"), b"");
        let progress = cli.succeed("consumerProgress -g billing", b"");
        assert!(progress.contains(&format!("Diff Total: {lag}\n")), "{time}: {progress}");
    }
    let one_queue = "resetOffsetByTime -g billing -t orders -s now -q 0 -o 0";
    assert!(cli.run(one_queue, b"").stderr.contains("needs both -b and -q"));
    assert!(cli.succeed(&format!("{one_queue} -b a"), b"").ends_with("offset to 0\n"));
}

#[test]
fn a_reset_names_its_date_warns_of_seconds_and_changes_nothing_in_a_dry_run() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 1);
    cli.succeed("sendMessage -t orders -p one", b"");
    eventually("the message is in its queue", || cli.succeed("tail orders -e", b"") == "one\n");
    let line = |options: &str| format!("resetOffsetByTime -g billing -t orders {options}");
    let reset = |options: &str| cli.succeed(&line(options), b"");
    let has_lag =
        |lag: u8| cli.succeed("consumerProgress -g billing", b"").contains(&format!("Diff Total: {lag}\n"));
    assert!(cli.run(&line("-s end --dryRun"), b"").stderr.contains("has no group billing"));
    cli.succeed("updateSubGroup billing", b"");

    assert!(reset("-s 2999-01-01T00:00").contains("target[2999-01-01 00:00:00 "));
    let seconds = cli.run(&line("-s 1798779372 --dryRun"), b"");
    assert!(seconds.stderr.contains("looks like seconds") && seconds.stderr.contains("-s 1798779372000"));
    assert!(
        seconds.stdout.contains("1970-01-2") && seconds.stdout.contains("1 message again"),
        "{seconds:?}"
    );
    assert!(reset("-s now -b a -q 0 -o 0 --dryRun").contains("1 message again, and skip 0"));
    assert!(has_lag(0));

    reset("-s 0 -q -1");
    assert!(reset("-s end --dryRun").contains("0 messages again, and skip 1"));
    assert!(has_lag(1));
    reset("-s end -b a -q -1 -o -1");
    assert!(has_lag(0));
}

#[test]
fn a_false_flag_revokes_what_an_earlier_run_has_allowed() {
    let cli = CliFixture::with_name_server(&[]);
    let file = cli.directory.path().join("cluster/mq0/etc/rocketmq/tls.properties");
    for (flag, enforces) in [
        (" --allow-plain-clients=false", true),
        (" --allow-plain-clients=true", false),
        ("", false),
        (" --allow-plain-clients=false", true),
    ] {
        let output = cli.run(&format!("initCluster --hosts mq0,mq1,mq2 --out cluster{flag}"), b"");
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(
            std::fs::read_to_string(&file).unwrap().contains("\ntls.server.mode=enforcing"),
            enforces,
            "{flag}"
        );
    }
}

#[test]
fn the_columns_after_the_version_stand_under_their_headings() {
    let list = CliFixture::start(&["a"], &[]).succeed("clusterList", b"");
    let (header, row) = list.split_once('\n').unwrap();
    assert_eq!(header.find("#Timer"), row.find("0-0("), "{list}");
    assert!(row.split_whitespace().nth(4).unwrap().ends_with(env!("CARGO_PKG_VERSION")), "{list}");
}

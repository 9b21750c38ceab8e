//! Likely mistakes cause a warning on standard error, and change neither the output nor the exit code.

use crate::cli_fixture::CliFixture;

#[test]
fn deleting_what_does_not_exist_warns() {
    let cli = CliFixture::start(&["a"], &[]);
    cli.create_topic("orders", 1);
    for line in [
        "updateSubGroup -c DefaultCluster -g billing",
        "createUser -c DefaultCluster -u shop -p 12345678",
        "createAcl -c DefaultCluster -s User:shop -r Topic:a,Topic:b -a Pub -d Allow",
        "updateKvConfig -s space -k key -v 1",
    ] {
        cli.succeed(line, b"");
    }
    let mistyped = cli.run("deleteTopic -c DefaultCluster -t ordres", b"").stderr;
    assert_eq!(
        mistyped,
        "warning: topic ordres does not exist in cluster DefaultCluster; did you mean orders?\n"
    );
    for line in [
        "deleteTopic -c DefaultCluster -t orders",
        "deleteSubGroup -c DefaultCluster -g billing",
        "deleteAcl -c DefaultCluster -s User:shop -r Topic:a",
        "deleteUser -c DefaultCluster -u shop",
        "deleteKvConfig -s space -k key",
    ] {
        let (first, again) = (cli.succeed(line, b""), cli.run(line, b""));
        assert_eq!((again.code, again.stdout), (0, first), "{line}");
        assert!(again.stderr.starts_with("warning: ") && again.stderr.contains("does not exist"), "{line}");
    }
}

#[test]
fn other_likely_mistakes_are_named() {
    let cli = CliFixture::start(&["a"], &[]);
    let classic = format!("waitForReplica -b {}", cli.brokers[0].local_addr());
    for (line, code, expected) in [
        (
            "updateTopic -c DefaultCluster -t orders -r 8 -w 16",
            0,
            "more write queues (16) than read queues (8)",
        ),
        ("updateNamesrvConfig -k orderMesageEnable -v true", 0, "did you mean orderMessageEnable?"),
        ("topicLst", 2, "Did you mean topicList?"),
        ("topicRoute --topci orders", 2, "Did you mean --topic?"),
        ("tail -t order", 1, "did you mean orders?"),
        (&classic, 1, "enableDLegerCommitLog"),
    ] {
        let output = cli.run(line, b"");
        assert!(output.code == code && output.stderr.contains(expected), "{line}: {output:?}");
    }
}

#[test]
fn the_only_cluster_is_the_default_except_for_deletions() {
    let mut cli = CliFixture::start(&["a"], &[]);
    cli.succeed("updateTopic -t orders", b"");
    assert!(cli.succeed("raftStatus", b"").contains("is not in a Raft group"));
    for line in
        ["deleteTopic -t orders", "deleteTopic orders", "deleteSubGroup -g billing", "finalizeUpgrade"]
    {
        assert_eq!(cli.run(line, b"").code, 2, "{line}");
    }
    cli.start_broker("b", &[("brokerClusterName", "Other")]);
    let unclear = cli.run("updateTopic -t orders", b"");
    assert!(
        unclear.code == 1 && unclear.stderr.contains("DefaultCluster, Other: choose one with -c"),
        "{unclear:?}"
    );
}

#[test]
fn ready_needs_no_settings_for_a_broker_that_enforces_tls() {
    let cli = CliFixture::start(&["a"], &[("tls.server.mode", "enforcing")]);
    assert!(cli.succeed(&format!("ready -a {}", cli.brokers[0].local_addr()), b"").ends_with(" is ready.\n"));
}

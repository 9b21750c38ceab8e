//! No command passes over a broker name in silence.

use crate::denials::{command_lines, outcome};
use crate::terminal::{Terminal, eventually};

/// These ask no broker.
const WITHOUT_BROKERS: &str = "completion deleteKvConfig getNamesrvConfig initCluster stageFiles updateKvConfig \
                               updateNamesrvConfig updateOrderConf";
/// These need one broker, or measure sends to those that are up.
const WITH_ONE_BROKER: &str = "checkMsgSendRT sendMessage";
/// Only a command whose name begins like this may succeed: it shows a state, finds one message, or sends.
const SHOWING: &str = "allocateMQ brokerStatus cluster consumer get haStatus list produce queryCq queryMsgById raftStatus \
                       statsAll tieredStatus topic";

/// The names `a` and `gone`, which is down. The topic `local` is only on the first, and `remote` only on the second.
fn start() -> Terminal {
    let mut terminal = Terminal::start(&["a", "gone"], &[]);
    ["orders", "traces", "%RETRY%billing"].iter().for_each(|topic| terminal.create_topic(topic, 1));
    for line in ["updateSubGroup billing", "updateTopic local -b a", "updateTopic remote -b gone"] {
        terminal.succeed(line, b"");
    }
    terminal.succeed("sendMessage -t orders -b a -i 0 -k k -p hello", b"");
    terminal.stop_broker();
    eventually("the name is missed", || terminal.run("topicList", b"").errors.contains("gone"));
    terminal
}

#[test]
fn every_command_names_an_absent_broker_name_and_fails_unless_it_only_shows_a_state() {
    let terminal = start();
    let mut wrong = String::new();
    for (kind, line) in command_lines(&terminal) {
        let name = line.split(' ').next().unwrap();
        let has_clusters = terminal.succeed(&format!("help {name}"), b"").contains("-c,--cluster");
        let line = if has_clusters { line.replace(" -b a", " -c DefaultCluster") } else { line.clone() };
        let is_about_one = [" -b ", " -a a", " -f a"].iter().any(|option| line.contains(option));
        if is_about_one || WITHOUT_BROKERS.split(' ').chain(WITH_ONE_BROKER.split(' ')).any(|one| one == name)
        {
            continue;
        }
        let (outcome, said) = outcome(&terminal, &line, kind == "continues", "forgetBroker -b gone");
        let may_succeed = SHOWING.split(' ').any(|beginning| name.starts_with(beginning));
        // These two report on standard output, and have exit codes of their own.
        let is_finding =
            ["doctor", "checkMigration"].contains(&name) && said.contains("forgetBroker -b gone");
        if !(is_finding || ["fails", "continues"].contains(&outcome) || (outcome == "warns" && may_succeed)) {
            wrong += &format!("{outcome}: {line}: {said}\n");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn an_absent_name_concerns_only_its_own_topics_until_it_is_forgotten() {
    let terminal = start();
    for line in ["tail local -e", "tail orders -e -b a", "resetOffsetByTime -g billing -t local -s start"] {
        terminal.succeed(line, b"");
    }
    for line in ["tail remote -e", "tail orders -e", "tail orders -e -b gone", "topicStatus -t remote"] {
        let ended = terminal.run(line, b"");
        assert!(ended.code == 1 && ended.errors.contains("forgetBroker -b gone"), "{line}: {ended:?}");
    }
    assert!(!terminal.run("cloneGroupOffset -s billing -d audit -t orders", b"").out.contains("success"));
    terminal.succeed("forgetBroker -b gone", b"");
    assert_eq!(terminal.succeed("tail orders -e", b""), "hello\n");
}

#[test]
fn a_name_that_was_closed_to_producers_is_not_absent() {
    let mut terminal = Terminal::start(&["a", "retired"], &[]);
    terminal.create_topic("orders", 1);
    terminal.succeed("wipeWritePerm -b retired", b"");
    // A consumer group that connects now creates such a topic.
    terminal.create_topic("%RETRY%billing", 1);
    terminal.stop_broker();
    eventually("the name has left", || !terminal.run("topicRoute -t orders", b"").out.contains("retired"));
    terminal.succeed("updateTopic orders", b"");
    terminal.succeed("tail orders -e", b"");
}

#[test]
fn after_a_restart_of_the_name_server_an_absent_name_matters_only_for_what_it_had() {
    let mut terminal = start();
    terminal.restart_name_server();
    terminal.start_broker("a", &[]);
    let delete = "deleteTopic -c DefaultCluster -t";
    for line in [
        "tail orders -e",
        "updateTopic orders -r 2 -w 2",
        "updateSubGroup billing",
        &format!("{delete} orders"),
    ] {
        let ended = terminal.run(line, b"");
        assert!(ended.code == 1 && ended.errors.contains("forgetBroker -b gone"), "{line}: {ended:?}");
    }
    assert!(terminal.run("doctor", b"").out.contains("forgetBroker -b gone"));
    for line in ["updateTopic refunds", "updateSubGroup audit", "updateSubGroup audit -r 3"] {
        let ended = terminal.run(line, b"");
        assert!(ended.code == 0 && ended.errors.contains("leaves out gone"), "{line}: {ended:?}");
    }
    std::fs::write(terminal.directory.path().join("own.yaml"), "topics:\n  refunds:\n").unwrap();
    std::fs::write(terminal.directory.path().join("same.yaml"), "topics:\n  orders:\n").unwrap();
    terminal.succeed("updateTopic orders -b a -r 8 -w 8", b"");
    let unchanged = terminal.run("applyResources -f same.yaml", b"");
    assert!(unchanged.code == 0 && unchanged.errors.contains("leaves out gone"), "{unchanged:?}");
    for line in ["applyResources -f own.yaml --dryRun", "tail local -e", &format!("{delete} local")] {
        terminal.succeed(line, b"");
    }
}

#[test]
fn a_setup_script_succeeds_on_a_broker_that_has_replaced_one_of_another_name() {
    // The second pair is the host names of two containers.
    for (former, new, is_reported) in [("first", "second", true), ("c3d4e5f6a1b2", "d4e5f6a1b2c3", false)] {
        let script = ["updateTopic orders", "updateSubGroup billing"];
        let mut terminal = Terminal::start(&[former], &[]);
        script.iter().for_each(|line| _ = terminal.succeed(line, b""));
        terminal.stop_broker();
        terminal.start_broker(new, &[]);
        for line in script.iter().chain(&script) {
            let ended = terminal.run(line, b"");
            assert_eq!(ended.code, 0, "{line}: {ended:?}");
        }
        assert_eq!(terminal.run("tail orders -e", b"").errors.contains(former), is_reported);
    }
}

//! Passwords change without an outage, and nothing that is in use is taken away by mistake.

use serde_json::json;

use crate::stand_in::RocketMq;
use crate::terminal::{Terminal, eventually};

const USERS: [(&str, &str); 3] = [
    ("authenticationEnabled", "true"),
    ("initAuthenticationUser", r#"{"username":"admin","password":"admin-secret"}"#),
    ("innerClientAuthenticationCredentials", r#"{"accessKey":"broker","secretKey":"broker-secret"}"#),
];

impl Terminal {
    /// Masters of these names with the user `shop`, whose password is `old-secret`. `mqadmin` signs as `admin`.
    fn with_shop(names: &[&str]) -> Self {
        let mut terminal = Self::with_name_server(&USERS);
        names.iter().for_each(|name| terminal.start_broker(name, &USERS));
        terminal.sign_as("admin", "admin-secret");
        eventually("the first user exists", || terminal.run("listUser", b"").code == 0);
        terminal.succeed("createUser -u shop -p old-secret", b"");
        terminal
    }

    fn sign_as(&self, user: &str, password: &str) {
        let conf = self.directory.path().join("conf");
        std::fs::create_dir_all(&conf).unwrap();
        std::fs::write(conf.join("tools.yml"), format!("accessKey: {user}\nsecretKey: {password}\n"))
            .unwrap();
    }

    /// Whether the broker that was started last admits a request of `shop`.
    fn admits(&self, password: &str) -> bool {
        self.sign_as("shop", password);
        let ended = self.run(&format!("brokerStatus -b {}", self.brokers.last().unwrap().local_addr()), b"");
        self.sign_as("admin", "admin-secret");
        ended.code == 0
    }

    fn assert_refused(&self, line: &str, reason: &str) {
        let ended = self.run(line, b"");
        assert!(
            ended.code == 1 && ended.errors.contains(reason) && ended.out.is_empty(),
            "{line}: {ended:?}"
        );
    }
}

#[test]
fn a_former_password_is_dropped_nowhere_while_one_broker_has_a_client_with_it() {
    let terminal = Terminal::with_shop(&["a", "b"]);
    terminal.succeed("updateUser -u shop -p new-secret --keepFormerPassword", b"");
    assert!(terminal.admits("old-secret"));
    terminal.assert_refused(
        "updateUser -u shop --dropFormerPassword",
        "former password of user shop is in use: 127.0.0.1:",
    );
    let shown = terminal.succeed("getUser -u shop", b"");
    let used = |row: &str| {
        Vec::from_iter(shown.lines().filter(|line| line.contains(row)).map(|line| line.contains("ago from")))
    };
    assert_eq!((used("(current)"), used("(former)")), (vec![false, false], vec![false, true]), "{shown}");
    terminal.succeed("updateUser -u shop --dropFormerPassword --force", b"");
    assert!(terminal.admits("new-secret") && !terminal.admits("old-secret"));
}

#[test]
fn a_file_that_enables_a_user_with_a_new_password_ends_the_leaked_one() {
    let terminal = Terminal::with_shop(&["a"]);
    terminal.succeed("updateUser -u shop -s disable --force", b"");
    std::fs::write(terminal.directory.path().join("secret"), "new-secret").unwrap();
    let file = b"users:\n  shop:\n    userStatus: enable\n    passwordFile: secret\n";
    terminal.succeed("applyResources -f -", file);
    assert!(terminal.admits("new-secret") && !terminal.admits("old-secret"));
}

#[test]
fn no_command_ends_a_password_in_use_without_force() {
    let terminal = Terminal::with_shop(&["a", "b"]);
    assert!(terminal.admits("old-secret"));
    terminal.succeed("updateUser -u shop -p old-secret", b"");
    terminal.succeed("updateUser -b a -u shop -p new-secret", b"");
    for line in ["updateUser -u shop -p new-secret", "updateUser -u shop -s disable", "copyUser -f a -t b"] {
        terminal.assert_refused(line, "user shop is in use");
    }
    assert!(terminal.admits("old-secret"));
    terminal.succeed("updateUser -u shop -p new-secret --force", b"");
    assert!(terminal.admits("new-secret") && !terminal.admits("old-secret"));
    assert_eq!(terminal.run("updateUser -u admin -p other-secret", b"").code, 0);
}

#[test]
fn an_unused_former_password_and_an_unused_user_go_at_once() {
    let terminal = Terminal::with_shop(&["a"]);
    terminal.assert_refused("updateUser -u shop --keepFormerPassword", "needs -p");
    terminal.succeed("updateUser -u shop -p new-secret --keepFormerPassword", b"");
    assert!(terminal.admits("new-secret"));
    terminal.succeed("updateUser -u shop --dropFormerPassword", b"");
    assert!(!terminal.admits("old-secret"));
    terminal.succeed("createUser -u idle -p idle-secret", b"");
    terminal.succeed("deleteUser -c DefaultCluster -u idle", b"");
}

#[test]
fn a_user_that_signs_only_at_a_slave_is_in_use_until_it_is_disabled() {
    let mut terminal = Terminal::with_shop(&["a"]);
    terminal.succeed("updateUser -u shop -p new-secret --keepFormerPassword", b"");
    let slave = [("brokerName", "a"), ("brokerId", "1"), ("brokerRole", "SLAVE")];
    terminal.start_broker("slave", &[&USERS[..], &slave].concat());
    eventually("the slave has both passwords", || {
        terminal.admits("old-secret") && terminal.admits("new-secret")
    });
    let delete = "deleteUser -c DefaultCluster -u shop";
    terminal.assert_refused(delete, &format!("at broker {}", terminal.brokers[1].local_addr()));
    terminal.succeed("updateUser -u shop -s disable --force", b"");
    eventually("a disabled user is not in use", || terminal.run(delete, b"").code == 0);
}

#[test]
fn a_broker_that_cannot_be_asked_prevents_a_deletion_that_is_not_forced() {
    let mut terminal = Terminal::with_shop(&["a", "b"]);
    assert!(terminal.admits("old-secret"));
    terminal.succeed("deleteUser -b b -u shop --force", b"");
    assert!(!terminal.admits("old-secret"));
    let address = terminal.brokers[1].local_addr();
    terminal.stop_broker();
    terminal.assert_refused(&format!("deleteUser -b {address} -u shop"), "could not be asked");
}

#[test]
fn the_refusal_of_a_user_in_use_names_the_key_that_creates_it() {
    let terminal = Terminal::with_shop(&["a"]);
    terminal.assert_refused(
        "deleteUser -b a -u admin",
        "which initAuthenticationUser would create again, is in use",
    );
}

#[test]
fn add_broker_advises_deleting_neither_its_own_user_nor_those_of_the_brokers_file() {
    let terminal = Terminal::with_shop(&["a"]);
    terminal.succeed("createUser -u on-call -p on-call-secret -t Super", b"");
    terminal.succeed("createUser -u former -p former-secret -t Super", b"");
    terminal.sign_as("on-call", "on-call-secret");
    let rocketmq = RocketMq::start(&terminal, "V5_5_0");
    let mut state = rocketmq.state();
    state.settings.insert("authenticationMetadataProvider", "LocalAuthenticationMetadataProvider");
    state.settings.insert("initAuthenticationUser", r#"{"username":"root","password":"12345678"}"#);
    state
        .settings
        .insert("innerClientAuthenticationCredentials", r#"{"accessKey":"inner","secretKey":"12345678"}"#);
    state
        .users
        .extend(["root", "inner", "guest"].map(|name| json!({"username": name, "password": "12345678"})));
    drop(state);
    for (name, surplus) in [("a", "former, shop"), ("r", "guest")] {
        let ended = rocketmq.run(&terminal, &format!("addBroker -b {name} --dryRun"));
        assert!(
            ended.code == 0 && ended.out.contains(&format!("you have revoked: {surplus}\n")),
            "{ended:?}"
        );
    }
}

#[test]
fn a_broker_name_without_a_master_prevents_a_change_of_passwords_that_is_not_forced() {
    let mut terminal = Terminal::with_shop(&["a", "b"]);
    let slave = [("brokerName", "b"), ("brokerId", "1"), ("brokerRole", "SLAVE")];
    terminal.start_broker("slave", &[&USERS[..], &slave].concat());
    eventually("the slave has the user", || terminal.admits("old-secret"));
    terminal.brokers.swap(1, 2);
    terminal.stop_broker();
    for change in
        ["updateUser -c DefaultCluster -u shop --dropFormerPassword", "deleteUser -c DefaultCluster -u shop"]
    {
        terminal.assert_refused(change, "b (it has no leader or master) could not be asked");
    }
    let forced = terminal.run("deleteUser -c DefaultCluster -u shop --force", b"");
    assert!(forced.out.contains("success") && forced.errors.contains("b (it has no leader"), "{forced:?}");
}

#[test]
fn passwords_are_printed_only_on_request_and_a_copy_has_both() {
    let terminal = Terminal::with_shop(&["a", "b"]);
    terminal.succeed("deleteUser -b b -u shop", b"");
    terminal.succeed("updateUser -b a -u shop -p new-secret --keepFormerPassword", b"");
    for line in ["listUser", "listUser --json", "getUser -u shop", "getUser -u shop --json"] {
        let hidden = terminal.succeed(line, b"");
        assert!(hidden.contains("shop") && !hidden.contains("-secret"), "{hidden}");
        let shown = terminal.succeed(&format!("{line} --showPasswords"), b"");
        assert!(shown.contains("old-secret") && shown.contains("new-secret"), "{shown}");
    }
    terminal.succeed("copyUser -f a -t b -u shop", b"");
    assert!(terminal.admits("old-secret") && terminal.admits("new-secret"));
}

#[test]
fn every_super_user_and_no_other_deletes_a_topic_with_its_order_and_a_consumer_group() {
    let terminal = Terminal::with_shop(&["a"]);
    terminal.succeed("createUser -u on-call -p on-call-secret -t Super", b"");
    terminal.succeed("updateTopic orders -o true", b"");
    terminal.succeed("updateSubGroup billing", b"");
    let deletions =
        ["deleteTopic -c DefaultCluster -t orders", "deleteSubGroup -c DefaultCluster -g billing"];
    terminal.sign_as("shop", "old-secret");
    for line in deletions {
        terminal.assert_refused(line, "nothing was deleted");
    }
    terminal.succeed("topicStatus orders", b"");
    let has_order = || terminal.run("updateOrderConf -t orders -m get", b"").out.contains("a:8");
    assert!(has_order());
    terminal.sign_as("on-call", "on-call-secret");
    for line in deletions {
        terminal.succeed(line, b"");
    }
    assert!(terminal.run("topicRoute -t orders", b"").code == 1 && !has_order());
}

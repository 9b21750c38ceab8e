//! The settings that `mqadmin initCluster` writes. They are read from its templates, so the fault tests follow every change of those.

use crate::view::User;

const BROKER: &str = include_str!("../../../tools/admin/src/init_cluster/templates/broker.conf");
const NAME_SERVER: &str = include_str!("../../../tools/admin/src/init_cluster/templates/namesrv.conf");
const USERS: &str = include_str!("../../../tools/admin/src/init_cluster/templates/users.conf");

const ADMIN_PASSWORD: &str = "admin-password";
const BROKER_PASSWORD: &str = "broker-password";

/// The keys that all generated brokers have, and their users.
pub fn broker_keys() -> Vec<(&'static str, String)> {
    fixed_keys(BROKER)
}

/// The keys that all generated name servers have, and their users.
pub fn name_server_keys() -> Vec<(&'static str, String)> {
    fixed_keys(NAME_SERVER)
}

/// The generated broker keys whose values depend on the machine, and which a test must set itself.
pub fn variable_broker_keys() -> impl Iterator<Item = &'static str> {
    settings(BROKER).filter(|(_, value)| has_placeholder(value)).map(|(key, _)| key)
}

/// The administrator that the generated keys create.
pub fn administrator() -> User {
    User { name: "admin".to_owned(), password: ADMIN_PASSWORD.to_owned() }
}

fn fixed_keys(template: &'static str) -> Vec<(&'static str, String)> {
    let fill =
        |value: &str| value.replace("{{admin}}", ADMIN_PASSWORD).replace("{{broker}}", BROKER_PASSWORD);
    let fixed = settings(template).filter(|(_, value)| !has_placeholder(value));
    fixed.chain(settings(USERS)).map(|(key, value)| (key, fill(value))).collect()
}

fn settings(template: &str) -> impl Iterator<Item = (&str, &str)> {
    template.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='))
}

fn has_placeholder(value: &str) -> bool {
    value.contains("{{")
}

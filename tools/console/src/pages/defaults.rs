//! The default of each broker setting, from the declarations that the broker itself uses.

use std::net::SocketAddr;

use config::Config;
use daemon::Properties;

/// The settings that determine the defaults of `haListenPort`, `storePathCommitLog`, `haSlaveFallbehindMax` and
/// `brokerIP1`.
const SOURCE_KEYS: [&str; 4] = ["listenPort", ROOT_DIR, "haMaxGapNotInSync", "bindAddress"];
/// Settings whose defaults are the name and the address of the broker's host.
const HOST_DEPENDENT_KEYS: [&str; 2] = ["brokerName", "brokerIP1"];
const ROOT_DIR: &str = "storePathRootDir";

/// The default of each setting for the broker with this address and these `values`. Omits defaults that the console
/// cannot know.
pub(super) fn defaults(address: &str, values: &Properties) -> Properties {
    let effective = |config: &Config| config.effective(&config.identity(), false);
    let plain = Config::default();
    let mut sources = Properties::new();
    SOURCE_KEYS.iter().for_each(|key| values.get(key).iter().for_each(|value| sources.insert(*key, *value)));
    let mut defaults = effective(&plain.with(&sources).map_or_else(|_| plain.clone(), |(config, _)| config));
    let source_defaults = effective(&plain);
    SOURCE_KEYS.iter().for_each(|key| defaults.insert(*key, source_defaults.get(key).unwrap_or_default()));
    values.get("brokerIP1").iter().for_each(|ip| defaults.insert("brokerIP2", *ip));

    let own_ip = plain.identity().address.ip();
    if !address.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_loopback() || at.ip() == own_ip) {
        HOST_DEPENDENT_KEYS.iter().for_each(|key| drop(defaults.remove(key)));
    }
    // The default is under the broker's unknown home directory, so only a path with another suffix is known to differ.
    let root = defaults.remove(ROOT_DIR).unwrap_or_default();
    let in_home = root.strip_prefix(&daemon::home::STORE_HOME.path).unwrap_or(&root);
    if values.get(ROOT_DIR).is_some_and(|value| !value.ends_with(in_home)) {
        defaults.insert(ROOT_DIR, format!("$HOME{in_home}"));
    }
    defaults
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(address: &str, file: &str) -> Vec<String> {
        let (config, _) = Config::parse(&Properties::parse(file).unwrap()).unwrap();
        let values = config.effective(&config.identity(), false);
        let defaults = defaults(address, &values);
        let differs =
            |(key, value): &(&str, &str)| defaults.get(key).is_some_and(|default| default != *value);
        let mut keys: Vec<String> = values.iter().filter(differs).map(|(key, _)| key.to_owned()).collect();
        keys.sort();
        keys
    }

    #[test]
    fn only_what_a_file_sets_differs_from_the_defaults() {
        assert_eq!(changed("127.0.0.1:10911", "diskMaxUsedSpaceRatio=75"), [""; 0]);
        assert_eq!(changed("127.0.0.1:10911", "fileReservedTime=72"), ["fileReservedTime"]);
        let file = "listenPort=20911\nstorePathRootDir=/data/a\nhaMaxGapNotInSync=5\nbrokerIP1=203.0.113.9\nbrokerName=b-7";
        let set = ["brokerIP1", "brokerName", "haMaxGapNotInSync", "listenPort", "storePathRootDir"];
        assert_eq!(changed("127.0.0.1:20911", file), set);
        assert_eq!(
            changed("203.0.113.9:20911", file),
            set[2..],
            "the defaults of another host are not known"
        );
        let file = "storePathRootDir=/home/mq/store\nstorePathCommitLog=/log\nhaListenPort=7";
        assert_eq!(changed("127.0.0.1:10911", file), ["haListenPort", "storePathCommitLog"]);
    }
}

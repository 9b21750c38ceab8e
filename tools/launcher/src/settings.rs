//! A server's configuration file, with RocketMQ's keys. Invariant: a key has one value, the last that was set.

use std::fmt::{self, Display};
use std::net::Ipv4Addr;
use std::path::Path;

use crate::error::{Error, Result};

/// Keys and their values, in the order of the file.
#[derive(Clone, Debug, Default)]
pub struct ServerSettings(Vec<(String, String)>);

impl ServerSettings {
    /// A name server with its files in `directory`.
    pub fn name_server(port: u16, directory: &Path) -> Self {
        let mut settings = Self::default();
        settings.set("listenPort", port).set("kvConfigPath", directory.join("kvConfig.json").display());
        settings
    }

    /// A broker that registers under this cluster and name.
    pub fn broker(cluster: &str, name: &str) -> Self {
        let mut settings = Self::default();
        settings.set("brokerClusterName", cluster).set("brokerName", name);
        settings
    }

    /// The `key=value` lines of a text.
    pub fn parse(text: &str) -> Self {
        let mut settings = Self::default();
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        for (key, value) in lines.filter_map(|line| line.split_once('=')) {
            settings.set(key.trim(), value.trim());
        }
        settings
    }

    /// Sets a key, or replaces its value.
    pub fn set(&mut self, key: &str, value: impl Display) -> &mut Self {
        self.remove(key);
        self.0.push((key.to_owned(), value.to_string()));
        self
    }

    /// Sets each of these keys.
    pub fn set_all(&mut self, keys: &[(&str, impl Display)]) -> &mut Self {
        keys.iter().fold(self, |settings, (key, value)| settings.set(key, value))
    }

    /// Leaves a key to the server's default.
    pub fn remove(&mut self, key: &str) {
        self.0.retain(|(known, _)| known != key);
    }

    /// Sets the address that a broker registers, its name servers, and the directory of its store.
    pub fn set_endpoints_and_store(
        &mut self,
        host: Ipv4Addr,
        port: u16,
        namesrv: &str,
        store: &Path,
    ) -> &mut Self {
        self.set("brokerIP1", host).set("brokerIP2", host).set("listenPort", port);
        self.set("namesrvAddr", namesrv).set("storePathRootDir", store.display())
    }

    /// Keeps other files on a nearly full disk from making a broker refuse messages, or delete them early.
    pub fn relax_disk_limits(&mut self) -> &mut Self {
        self.set("diskMaxUsedSpaceRatio", 95).set("diskSpaceCleanForciblyRatio", 98);
        self.set("diskSpaceWarningLevelRatio", 99)
    }

    /// Writes the file, and creates its directory.
    pub fn write(&self, path: &Path) -> Result<()> {
        let directory = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        let written = directory.and_then(|()| std::fs::write(path, self.to_string()));
        written.map_err(|cause| Error::Write { path: path.to_owned(), cause })
    }
}

impl Display for ServerSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(key, value)| writeln!(f, "{key}={value}"))
    }
}

/// The value of `dLegerPeers` for the replicas `n0`, `n1`, … with these Raft addresses.
pub fn peers(addresses: impl IntoIterator<Item = impl Display>) -> String {
    let peers = addresses.into_iter().enumerate().map(|(number, address)| format!("n{number}-{address}"));
    peers.collect::<Vec<_>>().join(";")
}

/// The keys that make a broker the replica `id` among the [`peers`] of a Raft group.
pub fn replica_keys(group: &str, id: &str, peers: &str) -> [(&'static str, String); 4] {
    [("enableDLegerCommitLog", "true"), ("dLegerGroup", group), ("dLegerPeers", peers), ("dLegerSelfId", id)]
        .map(|(key, value)| (key, value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_value_replaces_that_of_a_sample_file() {
        let mut settings = ServerSettings::parse(" # a=0\na = 1\n\ndLegerSelfId=n0\n");
        settings.set_all(&replica_keys("g", "n1", &peers(["x:1", "y:2"])));
        assert_eq!(
            settings.to_string(),
            "a=1\nenableDLegerCommitLog=true\ndLegerGroup=g\ndLegerPeers=n0-x:1;n1-y:2\ndLegerSelfId=n1\n"
        );
    }
}

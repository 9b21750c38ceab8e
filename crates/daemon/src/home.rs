//! Chooses the home directory for default paths: the one RocketMQ would use, unless our files already exist under
//! `HOME`.
//!
//! Invariant: existing files under `HOME`, or under the working directory if it is unset, stay in use (docs/adr/0073).

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{Access, access};

use crate::java_options;
use crate::properties::Properties;

/// The homes in RocketMQ's container images.
const IMAGE_HOMES: [&str; 2] = ["/home/rocketmq", "/root"];

/// The home directory that contains a broker's `store`. Startup fails if RocketMQ's home is chosen and is not writable.
pub static STORE_HOME: LazyLock<HomeDirectory> = LazyLock::new(|| {
    // `mqbroker import` writes `store.trireme` beside RocketMQ's store, which may since have been deleted.
    HomeDirectory::choose(
        crate::config::home(),
        HomeEnvironment::read().rocketmq_home_directory("store"),
        &["store", "store.trireme"],
    )
});

/// The home of `namesrv`. It holds no messages, so an unwritable RocketMQ home is skipped instead of failing the start.
pub static NAMESRV_HOME: LazyLock<HomeDirectory> = LazyLock::new(|| {
    let is_usable = |home: &String| is_writable(home) || is_writable(&format!("{home}/namesrv"));
    HomeDirectory::choose(
        crate::config::home(),
        HomeEnvironment::read().rocketmq_home_directory("namesrv").filter(is_usable),
        &["namesrv"],
    )
});

/// The base directory of a default path.
#[derive(Debug, PartialEq, Eq)]
pub struct HomeDirectory {
    /// The directory in use.
    pub path: String,
    /// The directory that RocketMQ would use, if different.
    pub unused_rocketmq_home: Option<String>,
}

impl HomeDirectory {
    fn choose(own: String, rocketmq_home: Option<String>, directories: &[&str]) -> Self {
        let has_files = |name: &&str| match std::fs::read_dir(Path::new(&own).join(name)) {
            Ok(mut entries) => entries.next().is_some(),
            // It may be unreadable, or a link to a disk that is not mounted.
            Err(_) => Path::new(&own).join(name).symlink_metadata().is_ok(),
        };
        match rocketmq_home.filter(|other| Path::new(other) != Path::new(&own)) {
            Some(path) if !directories.iter().any(has_files) => Self { path, unused_rocketmq_home: None },
            unused_rocketmq_home => Self { path: own, unused_rocketmq_home },
        }
    }
}

#[derive(Default)]
struct HomeEnvironment {
    java_options: Properties,
    /// The options in `JAVA_OPTS`. Their `user.home` counts only if a volume is mounted there.
    image_options: Properties,
    mount_points: Vec<PathBuf>,
    account_homes: Vec<String>,
    /// The home of this process's account, if `HOME` is not set.
    fallback: Option<String>,
}

impl HomeEnvironment {
    fn read() -> Self {
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
        let (mounts, passwd) = (read("/proc/self/mounts"), read("/etc/passwd"));
        let accounts = passwd.lines().filter_map(|line| line.split(':').nth(2).zip(line.split(':').nth(5)));
        let uid = rustix::process::geteuid().as_raw().to_string();
        let own = accounts.clone().find(|(id, _)| *id == uid).map(|(_, home)| home.to_owned());
        Self {
            java_options: java_options::from_environment(),
            image_options: java_options::from_image_variable(),
            mount_points: mounts
                .lines()
                .filter_map(|line| line.split(' ').nth(1))
                .map(PathBuf::from)
                .collect(),
            account_homes: accounts.map(|(_, home)| home.to_owned()).collect(),
            fallback: own.filter(|home| variable("HOME").is_empty() && is_writable(home)),
        }
    }

    /// The home in which RocketMQ would have `directory`; `None` for `HOME`.
    fn rocketmq_home_directory(&self, directory: &str) -> Option<String> {
        let is_volume = |home: &&str| {
            let path = Path::new(home);
            // A home that `/etc/passwd` lists holds an account's files, and is not a container volume.
            !self.account_homes.iter().any(|taken| Path::new(taken) == path)
                && self
                    .mount_points
                    .iter()
                    .any(|point| point == path || point.starts_with(path.join(directory)))
        };
        let volume = IMAGE_HOMES.into_iter().chain(user_home(&self.image_options)).find(is_volume);
        user_home(&self.java_options).or(volume).or(self.fallback.as_deref()).map(str::to_owned)
    }
}

fn user_home(options: &Properties) -> Option<&str> {
    options.get("user.home").filter(|home| !home.is_empty())
}

fn is_writable(directory: &str) -> bool {
    access(directory, Access::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_of_rocketmq_follows_from_its_options_and_volumes() {
        for (java, image, mount, account, expected) in [
            ("-Xmx1g", "", "/data", "", None),
            ("-Duser.home=/a -Xmx1g \"-Duser.home=/b\"", "", "/home/rocketmq", "", Some("/b")),
            ("", "", "/home/rocketmq/store", "", Some("/home/rocketmq")),
            ("", "", "/home/rocketmq/store/commitlog", "", Some("/home/rocketmq")),
            ("", "", "/home/rocketmq", "", Some("/home/rocketmq")),
            ("", "", "/root", "", Some("/root")),
            ("", "", "/home/rocketmq/logs", "", None),
            ("", "", "/home/rocketmq/store", "/home/rocketmq", None),
            ("", "-Duser.home=/opt", "/opt/store", "", Some("/opt")),
            ("", "-Duser.home=/opt", "/data", "", None),
        ] {
            let environment = HomeEnvironment {
                java_options: java_options::parse(java),
                image_options: java_options::parse(image),
                mount_points: vec!["/".into(), mount.into()],
                account_homes: vec![account.to_owned()],
                fallback: None,
            };
            assert_eq!(
                environment.rocketmq_home_directory("store").as_deref(),
                expected,
                "{java} {image} {mount}"
            );
        }
        let without_home =
            HomeEnvironment { fallback: Some("/home/mq".to_owned()), ..HomeEnvironment::default() };
        assert_eq!(without_home.rocketmq_home_directory("store").unwrap(), "/home/mq");
    }

    #[test]
    fn a_new_store_goes_to_the_home_of_rocketmq_and_an_existing_one_stays() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().display().to_string();
        let choose = |other: &str| HomeDirectory::choose(own.clone(), Some(other.to_owned()), &["store"]);
        assert_eq!(
            choose("/volume"),
            HomeDirectory { path: "/volume".to_owned(), unused_rocketmq_home: None }
        );
        std::fs::create_dir_all(directory.path().join("store/commitlog")).unwrap();
        assert_eq!(
            choose("/volume"),
            HomeDirectory { path: own.clone(), unused_rocketmq_home: Some("/volume".to_owned()) }
        );
        assert_eq!(
            choose(&format!("{own}/")),
            HomeDirectory { path: own.clone(), unused_rocketmq_home: None }
        );
    }
}

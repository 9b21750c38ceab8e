//! The keys of tiered storage. Source: RocketMQ 5.5.0 `tieredstore.MessageStoreConfig`.
//!
//! Only the file can set the `local` keys: destination and credentials. A `live` key needs no restart.

use std::path::PathBuf;

use bucket::{Backend, BucketSettings, Credentials, S3Settings};
use daemon::{Hours, InvalidValue, Millis, Secret};

pub(crate) const TIERED_PLUG_IN: &str = "org.apache.rocketmq.tieredstore.TieredMessageStore";
const MEMORY_PROVIDER: &str = "org.apache.rocketmq.tieredstore.provider.MemoryFileSegment";
/// Matched without its Java package, which differs between RocketMQ releases.
const DIRECTORY_PROVIDER: &str = "PosixFileSegment";
/// The endpoint of a broker whose bucket is injected, as in a simulation.
const INJECTED_ENDPOINT: &str = "memory";

daemon::setting_words! {
    /// Which reads RocketMQ serves from tiered storage.
    pub enum TieredStorageLevel {
        /// Nothing is uploaded.
        Disable = "DISABLE",
        /// Reads of messages that are no longer on the local disk.
        NotInDisk = "NOT_IN_DISK",
        /// Treated as `NotInDisk`.
        NotInMem = "NOT_IN_MEM",
        /// Treated as `NotInDisk`.
        Force = "FORCE",
    }
}

daemon::settings! {
    /// Tiered storage: old messages in an object store.
    pub struct TieredKeys {
        /// `org.apache.rocketmq.tieredstore.TieredMessageStore` enables tiered storage. Requires objectStoreBucket or
        /// tieredStoreFilePath.
        plug_in: String = String::new(), "messageStorePlugIn", local;
        /// `DISABLE` stops uploads, and lets retention delete segments that are not uploaded. The other values are equivalent.
        /// Reads from the object store work with any value.
        level: TieredStorageLevel = TieredStorageLevel::NotInDisk, "tieredStorageLevel", live;
        /// A class named `PosixFileSegment` selects the directory tieredStoreFilePath. Any other value selects
        /// objectStoreBucket.
        provider: String = String::from(MEMORY_PROVIDER), "tieredBackendServiceProvider", local;
        /// Directory for the objects of `PosixFileSegment`. All replicas must see the same directory.
        directory: String = String::new(), "tieredStoreFilePath", local, path;
        /// URL of the S3 server, as `https://host[:port]` or `http://host[:port]`. If empty, Amazon S3 in
        /// objectStoreRegion.
        endpoint: String = String::new(), "objectStoreEndpoint", local;
        /// Name of the S3 bucket, which must exist.
        bucket: String = String::new(), "objectStoreBucket", local;
        /// Prefix of all object keys. The cluster name and the broker name follow it. Not a key of RocketMQ.
        prefix: String = String::new(), "objectStorePrefix", local;
        /// Region of the bucket. Not a key of RocketMQ.
        region: String = String::from("us-east-1"), "objectStoreRegion", local;
        /// `true` puts the bucket name in the URL's path, `false` in its host. If empty: `true` for an objectStoreEndpoint that
        /// is not known to reject it, and for an Amazon bucket with dots in its name. Not a key of RocketMQ.
        path_style: String = String::new(), "objectStorePathStyle", local;
        /// Whether writes have the header `x-amz-checksum-sha256`, which Object Lock requires. The broker omits it once the
        /// server rejects it. Not a key of RocketMQ.
        checksum_header: bool = true, "objectStoreChecksumHeader", local;
        /// PEM file with the trusted CA certificates for an `https` endpoint. If empty, the system's. Not a key of RocketMQ.
        ca_file: String = String::new(), "objectStoreCaFile", local, path;
        /// Access key ID. If empty, credentials come from objectStoreCredentialsFile, else from the variables
        /// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, else from objectStoreInstanceRole.
        access_key: Secret = Secret::default(), "objectStoreAccessKey", local;
        /// Secret access key for objectStoreAccessKey.
        secret_key: Secret = Secret::default(), "objectStoreSecretKey", local;
        /// File of credentials in the format of `~/.aws/credentials`, with the profile `default` or the one that
        /// AWS_PROFILE names. Changes take effect without a restart. Not a key of RocketMQ.
        credentials_file: String = String::new(), "objectStoreCredentialsFile", local, path;
        /// Whether a broker without other credentials uses its AWS web identity, container role or instance role. If false, it
        /// contacts no metadata service. Not a key of RocketMQ.
        instance_role: bool = false, "objectStoreInstanceRole", local;
        /// Retention time of messages in the object store, in hours. A topic's `reserve.time` overrides it. A decrease takes
        /// effect only after `mqadmin shortenTieredRetention`.
        reserved: Hours = Hours(72), "tieredStoreFileReservedTime" in 0..=876_000, live;
        /// How long removed objects stay in the object store for `mqadmin undeleteTiered` and older backups, in hours. A decrease
        /// takes effect only after `mqadmin shortenTieredRetention`. Not a key of RocketMQ.
        grace: Hours = Hours(168), "tieredStoreDeleteGraceTime" in 0..=876_000, live;
        /// Whether expired messages are deleted from the object store. A change to `true` takes effect only after
        /// `mqadmin shortenTieredRetention`.
        delete_enabled: bool = true, "tieredStoreDeleteFileEnable", live;
        /// Whether uploads continue although this broker's manifests and last object are missing from the bucket.
        accepts_loss: bool = false, "tieredStoreAcceptLoss", live;
        /// Interval between retention checks of the object store, in milliseconds.
        delete_interval: Millis = Millis(3_600_000), "tieredStoreDeleteFileInterval" in 10..=604_800_000, live;
        /// Whether a read from the object store prefetches the following messages.
        read_ahead: bool = true, "readAheadCacheEnable";
        /// Maximum prefetch per queue, in bytes.
        read_ahead_bytes: u64 = 16 << 20, "readAheadMessageSizeThreshold" in 1..=1 << 31;
        /// Time after which unread downloaded messages are evicted from memory, in milliseconds.
        read_ahead_expiry: Millis = Millis(15_000), "readAheadCacheExpireDuration" in 1..=86_400_000;
        /// Maximum memory for downloaded messages and indexes, in bytes. Not a key of RocketMQ.
        cache_bytes: u64 = 256 << 20, "tieredStoreCacheBytes" in 32 << 20..=1 << 40;
    }
}

impl TieredKeys {
    /// For how long the object store keeps the messages of a topic without `reserve.time`; `u64::MAX` while nothing is deleted.
    pub fn retention_hours(&self) -> u64 {
        if self.delete_enabled { self.reserved.0 } else { u64::MAX }
    }

    /// Whether the broker has tiered storage, even while uploads [are disabled](Self::is_disabled).
    pub fn is_configured(&self) -> bool {
        self.plug_in == TIERED_PLUG_IN
    }

    /// Whether uploads are stopped.
    pub fn is_disabled(&self) -> bool {
        self.level == TieredStorageLevel::Disable
    }

    /// A warning if tiered storage keys are set although the plug-in is not.
    pub fn warning(&self) -> Option<String> {
        let is_intended = !self.bucket.is_empty()
            || !self.directory.is_empty()
            || self.reserved != Self::default().reserved;
        (is_intended && !self.is_configured()).then(|| {
            format!(
                "tiered storage is off, and messages expire after fileReservedTime: its keys have no effect without \
                 messageStorePlugIn={TIERED_PLUG_IN}"
            )
        })
    }

    pub(crate) fn settings(&self, cluster: &str, broker: &str) -> BucketSettings {
        let parts = self.prefix.split('/').filter(|part| !part.is_empty()).chain([cluster, broker]);
        BucketSettings { backend: self.backend(), prefix: parts.collect::<Vec<_>>().join("/") }
    }

    fn backend(&self) -> Backend {
        if self.uses_directory_backend() {
            return Backend::Directory(PathBuf::from(&self.directory));
        }
        if self.endpoint == INJECTED_ENDPOINT {
            return Backend::Injected;
        }
        let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let (id, secret) = (self.access_key.text(), self.secret_key.text());
        let credentials = match non_empty(&self.credentials_file) {
            _ if !id.is_empty() => Credentials::keys(id, secret),
            Some(file) => Credentials::File(file.into()),
            None => Credentials::Environment { or_instance_role: self.instance_role },
        };
        // Amazon's wildcard certificate does not cover a host name that starts with a dotted bucket name.
        let has_no_certificate = self.endpoint.is_empty() && self.bucket.contains('.');
        Backend::S3(S3Settings {
            endpoint: non_empty(&self.endpoint),
            bucket: self.bucket.clone(),
            region: self.region.clone(),
            path_style: daemon::ConfigValue::parse(&self.path_style)
                .unwrap_or_else(|| has_no_certificate || bucket::supports_path_style(&self.endpoint)),
            checksum_header: self.checksum_header,
            ca_file: non_empty(&self.ca_file).map(PathBuf::from),
            credentials,
        })
    }

    fn uses_directory_backend(&self) -> bool {
        self.provider.rsplit('.').next() == Some(DIRECTORY_PROVIDER)
    }

    /// The invalid keys. Without the plug-in the other keys have no effect, and are not checked.
    pub(crate) fn validate(&self) -> Vec<InvalidValue> {
        let mut invalid = Vec::new();
        let mut check = |is_valid: bool, key: &str, allowed: &str| {
            if !is_valid {
                let value = daemon::ConfigSection::get(self, key).unwrap_or_default();
                // A URL may have a password.
                let value = if value.contains('@') { "******".to_owned() } else { value };
                invalid.push(InvalidValue { key: key.to_owned(), value, allowed: allowed.to_owned() });
            }
        };
        let only = format!("empty, or {TIERED_PLUG_IN}; other plug-ins are not supported");
        check(self.plug_in.is_empty() || self.is_configured(), "messageStorePlugIn", &only);
        if !self.is_configured() {
            return invalid;
        }
        check(
            self.prefix.split('/').all(|part| part.is_empty() || bucket::is_key_component(part)),
            "objectStorePrefix",
            "names separated by /, other than . and ..",
        );
        if self.uses_directory_backend() {
            check(!self.directory.is_empty(), "tieredStoreFilePath", "a directory, with PosixFileSegment");
        } else if self.endpoint != INJECTED_ENDPOINT {
            let is_word = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
            check(
                !self.bucket.is_empty(),
                "messageStorePlugIn",
                "tiered storage only with objectStoreBucket, or with tieredStoreFilePath and \
                 tieredBackendServiceProvider=org.apache.rocketmq.tieredstore.provider.PosixFileSegment; \
                 keeping the objects in memory is not supported",
            );
            check(is_word(&self.bucket), "objectStoreBucket", "a bucket's name, without s3:// or a path");
            check(!self.region.is_empty() && is_word(&self.region), "objectStoreRegion", "a region's name");
            check(
                self.endpoint.is_empty() || bucket::is_endpoint(&self.endpoint),
                "objectStoreEndpoint",
                "https://host[:port] or http://host[:port], without credentials or a path",
            );
            check(
                self.path_style.is_empty()
                    || <bool as daemon::ConfigValue>::parse(&self.path_style).is_some(),
                "objectStorePathStyle",
                "true, false or empty",
            );
            check(
                self.access_key.text().is_empty() == self.secret_key.text().is_empty(),
                "objectStoreSecretKey",
                "both objectStoreAccessKey and objectStoreSecretKey, or neither",
            );
        }
        invalid
    }
}

#[cfg(test)]
mod tests {
    use daemon::Properties;

    use super::*;
    use crate::Config;

    fn parse(text: &str) -> Result<Config, String> {
        let text = format!("brokerName=a\nmessageStorePlugIn={TIERED_PLUG_IN}\n{text}");
        let (config, bound) =
            Config::parse(&Properties::parse(&text).unwrap()).map_err(|error| error.to_string())?;
        assert!(bound.unknown.is_empty(), "{bound:?}");
        Ok(config)
    }

    fn s3(text: &str) -> S3Settings {
        match parse(&format!("objectStoreBucket=cold\n{text}")).unwrap().bucket_settings().unwrap().backend {
            Backend::S3(s3) => s3,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn rocketmqs_file_for_a_directory_is_understood() {
        let text = "tieredBackendServiceProvider=org.apache.rocketmq.tieredstore.provider.PosixFileSegment\n\
                    tieredStoreFilePath=/cold\ntieredStorageLevel=FORCE\ntieredStoreGroupCommit=false\nobjectStorePrefix=/x/y/";
        let settings = parse(text).unwrap().bucket_settings().unwrap();
        assert_eq!(settings.backend, Backend::Directory("/cold".into()));
        assert_eq!(settings.prefix, "x/y/DefaultCluster/a");
        assert_eq!(Config::default().bucket_settings(), None);
    }

    #[test]
    fn keys_take_precedence_over_a_file_and_a_role_must_be_enabled() {
        let file = "objectStoreCredentialsFile=/aws";
        let keys = format!("{file}\nobjectStoreAccessKey=a\nobjectStoreSecretKey=b");
        assert_eq!(s3(&keys).credentials, Credentials::keys("a", "b"));
        assert_eq!(s3(file).credentials, Credentials::File("/aws".into()));
        assert_eq!(s3("").credentials, Credentials::Environment { or_instance_role: false });
    }

    #[test]
    fn a_bucket_with_dots_is_named_in_the_path() {
        assert!(s3("objectStoreBucket=mq.example.com").path_style);
        assert!(!s3("objectStoreBucket=mq.example.com\nobjectStorePathStyle=false").path_style);
    }

    #[test]
    fn an_endpoint_implies_path_style_unless_its_provider_refuses_it() {
        for host in ["oss-cn-hangzhou.aliyuncs.com", "cos.ap-guangzhou.myqcloud.com:443"] {
            assert!(!s3(&format!("objectStoreEndpoint=https://{host}")).path_style, "{host}");
        }
        assert!(!s3("").path_style && s3("objectStoreEndpoint=http://minio:9000").path_style);
        assert!(!s3("objectStoreEndpoint=http://minio:9000\nobjectStorePathStyle=false").path_style);
    }

    #[test]
    fn keys_without_the_plug_in_get_a_warning() {
        let warning = |text: &str| parse(text).unwrap().tiered.warning();
        assert!(
            warning("messageStorePlugIn=\nobjectStoreBucket=cold").unwrap().contains("messageStorePlugIn")
        );
        assert_eq!((warning("messageStorePlugIn="), warning("objectStoreBucket=cold")), (None, None));
    }

    #[test]
    fn an_invalid_value_is_reported_without_a_secret() {
        assert!(parse("").unwrap_err().contains("objectStoreBucket"));
        for line in [
            "objectStoreEndpoint=https://user:hidden@minio",
            "objectStoreSecretKey=hidden",
            "objectStorePrefix=a/../b",
            "objectStorePathStyle=yes",
            "objectStoreBucket=s3://cold",
        ] {
            let error = parse(&format!("objectStoreBucket=cold\n{line}")).unwrap_err();
            assert!(error.contains(line.split('=').next().unwrap()) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn credentials_are_not_shown_and_only_the_file_says_where_messages_go() {
        let config =
            parse("objectStoreBucket=cold\nobjectStoreAccessKey=hidden\nobjectStoreSecretKey=hidden")
                .unwrap();
        let printed = config.effective(&config.identity(), false).to_text();
        assert!(!format!("{printed}{config:?}{:?}", config.bucket_settings()).contains("hidden"));
        for key in daemon::ConfigSection::keys(&config.tiered)
            .iter()
            .filter(|key| key.name.starts_with("objectStore"))
        {
            assert!(config.is_local(key.name) && !config.is_shared(key.name), "{}", key.name);
        }
    }
}

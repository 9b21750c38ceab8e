//! Manifests: snapshots of the catalog and the broker's other metadata, in the bucket. A restore starts from the newest
//! one, and their names identify the store that owns the bucket's prefix.
//!
//! ```text
//! CRC-32 of the rest as 8 hex digits, a newline, JSON
//! ```

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::Catalog;
use crate::error::TieredError;
use crate::object_store::ObjectStore;
use crate::retention::TieredRetention;

const MANIFESTS: &str = "manifests";
/// The format of a manifest whose catalog lists older objects in separate pages; any other has format 1.
const FORMAT: u32 = 2;

/// The name of a manifest. Names sort by revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestName {
    /// The revision of its catalog, which grows with each change of the objects.
    pub revision: u64,
    /// [`Catalog::identity`]: the store that wrote it.
    pub identity: u64,
    /// [`Catalog::token`]: tells apart diverged catalogs of the same revision.
    pub token: u64,
}

impl ManifestName {
    /// The name for a catalog.
    pub fn for_catalog(catalog: &Catalog) -> Self {
        Self { revision: catalog.revision, identity: catalog.identity, token: catalog.token }
    }

    /// The key in the bucket.
    pub fn key(&self) -> String {
        format!("{MANIFESTS}/{self}")
    }

    /// Checks that the bucket serves reads of this manifest.
    pub async fn check_readable(&self, objects: &ObjectStore) -> Result<(), TieredError> {
        objects.with_metrics(0, objects.bucket.get(&self.key(), Some(0..1))).await.map(drop)
    }

    /// All manifests of a bucket, oldest first.
    pub async fn list(objects: &ObjectStore) -> Result<Vec<Self>, TieredError> {
        let parse = |key: &String| {
            let mut parts = key.strip_prefix(MANIFESTS)?.strip_prefix('/')?.splitn(3, '-');
            let mut number = |radix| u64::from_str_radix(parts.next()?, radix).ok();
            Some(Self { revision: number(10)?, identity: number(16)?, token: number(16)? })
        };
        Ok(objects.list(MANIFESTS).await?.iter().filter_map(parse).collect())
    }
}

impl fmt::Display for ManifestName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:016x}-{:016x}", self.revision, self.identity, self.token)
    }
}

/// A snapshot of the catalog and the broker's other metadata.
#[derive(Debug, Serialize, Deserialize)]
pub struct TieredManifest {
    format: u32,
    /// The size of a log segment.
    pub(crate) segment_bytes: u64,
    /// The default retention; `u64::MAX` for no limit.
    #[serde(default)]
    pub(crate) reserved_hours: u64,
    /// The current retention, if the catalog cannot record it. Release 0.3.0 writes only `reserved_hours`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retention: Option<TieredRetention>,
    /// The objects.
    pub catalog: Catalog,
    /// The other metadata tables, by file name.
    pub(crate) files: BTreeMap<String, String>,
}

impl TieredManifest {
    /// Creates a manifest. `files` has the text of each metadata table, by file name.
    pub fn new(
        segment_bytes: u64,
        retention: &TieredRetention,
        catalog: Catalog,
        files: BTreeMap<String, String>,
    ) -> Self {
        let format = if catalog.objects.pages.is_empty() { 1 } else { FORMAT };
        let (reserved_hours, retention) =
            (retention.hours, catalog.retention.is_none().then(|| retention.clone()));
        Self { format, segment_bytes, reserved_hours, retention, catalog, files }
    }

    /// The retention of the broker that wrote the manifest. `configured` supplies what release 0.3.0 does not record.
    pub fn retention(&self, configured: &TieredRetention) -> TieredRetention {
        self.catalog.retention.clone().or_else(|| self.retention.clone()).unwrap_or_else(|| {
            let topics =
                if self.reserved_hours == u64::MAX { BTreeMap::new() } else { configured.topics.clone() };
            TieredRetention { hours: self.reserved_hours, grace_hours: configured.grace_hours, topics }
        })
    }

    /// Writes the manifest, verifies it by reading it back, and returns its size.
    pub async fn write(self, objects: &ObjectStore) -> Result<usize, TieredError> {
        let key = ManifestName::for_catalog(&self.catalog).key();
        self.write_to_key(objects, &key).await
    }

    /// Reads a manifest.
    pub async fn read(objects: &ObjectStore, name: ManifestName) -> Result<Self, TieredError> {
        Self::read_from_key(objects, &name.key()).await
    }

    pub(crate) async fn write_to_key(self, objects: &ObjectStore, key: &str) -> Result<usize, TieredError> {
        let json = serde_json::to_vec(&self).expect("all map keys are strings or numbers");
        let bytes = Bytes::from([format!("{:08x}\n", crc32fast::hash(&json)).into_bytes(), json].concat());
        drop(self);
        objects.put_and_verify(key, bytes.clone()).await.map(|()| bytes.len())
    }

    pub(crate) async fn read_from_key(objects: &ObjectStore, key: &str) -> Result<Self, TieredError> {
        let bytes = objects.with_metrics(0, objects.bucket.get(key, None)).await?;
        let unreadable = |reason: String| TieredError::Manifest { object: objects.display_name(key), reason };
        let is_intact =
            |(crc, json): &(&[u8], &[u8])| *crc == format!("{:08x}\n", crc32fast::hash(json)).as_bytes();
        let parts = bytes.split_at_checked(9).filter(is_intact);
        let (_, json) = parts.ok_or_else(|| unreadable("it does not match its checksum".to_owned()))?;
        let manifest: Self = serde_json::from_slice(json).map_err(|error| unreadable(error.to_string()))?;
        if manifest.format > FORMAT {
            return Err(unreadable(format!(
                "it has format {}, which needs a later release",
                manifest.format
            )));
        }
        Ok(manifest)
    }
}

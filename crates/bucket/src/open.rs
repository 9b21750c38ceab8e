//! Opens the bucket that the settings describe.

use std::sync::Arc;

use disk::Disk;

use crate::directory::DirectoryBucket;
use crate::s3::S3Bucket;
use crate::settings::{Backend, BucketSettings, check_key};
use crate::{Bucket, BucketError};

/// Opens a bucket. This reads credentials and certificates, makes no request, and needs no runtime.
///
/// The operations of an S3 bucket need a tokio runtime with time and I/O. Those of a directory use `disk`, and block their thread.
pub fn open(settings: &BucketSettings, disk: Arc<dyn Disk>) -> Result<Arc<dyn Bucket>, BucketError> {
    let BucketSettings { backend, prefix } = settings;
    let location = match backend {
        Backend::S3(s3) => format!("s3://{}/{prefix}", s3.bucket),
        Backend::Directory(base) => format!("{}/{prefix}", base.display()),
        Backend::Injected => format!("memory:{prefix}"),
    };
    let to_error = |reason: String| BucketError::Failed { action: "open", object: location.clone(), reason };
    check_key(prefix).map_err(to_error)?;
    Ok(match backend {
        Backend::S3(s3) => Arc::new(S3Bucket::open(s3, prefix, location.clone()).map_err(to_error)?),
        Backend::Directory(base) => {
            Arc::new(DirectoryBucket::open(disk, base, prefix, location.clone()).map_err(to_error)?)
        }
        Backend::Injected => {
            return Err(to_error("objectStoreEndpoint=memory is for simulations: set a URL".to_owned()));
        }
    })
}

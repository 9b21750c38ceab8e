//! S3: `object_store` signs, retries and parses, and this folder carries its requests.

mod credentials;
mod http;
mod request_error;
mod s3_bucket;
mod tls;

pub(crate) use s3_bucket::S3Bucket;

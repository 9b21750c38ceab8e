//! The S3 backend: `object_store` signs, retries and parses, and `http` is its transport.

mod credentials;
mod http;
mod request_error;
mod s3_bucket;
mod tls;

pub(crate) use s3_bucket::S3Bucket;

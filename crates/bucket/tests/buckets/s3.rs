//! Tests of an S3 bucket against a faulty mock server. Every bucket has fixed keys and a loopback endpoint.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bucket::{Backend, Bucket, BucketError, BucketSettings, Credentials, S3Settings};
use doubles::MemDisk;
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::server::{MockServer, Reply, error_reply, response};

fn settings(server: &MockServer) -> S3Settings {
    S3Settings {
        endpoint: Some(format!("http://127.0.0.1:{}", server.port)),
        bucket: "cold".to_owned(),
        region: "us-east-1".to_owned(),
        path_style: true,
        checksum_header: true,
        ca_file: None,
        credentials: Credentials::keys("hidden-id", "hidden-secret"),
    }
}

fn open(s3: S3Settings) -> Result<Arc<dyn Bucket>, BucketError> {
    bucket::open(
        &BucketSettings { backend: Backend::S3(s3), prefix: "cluster/a".to_owned() },
        Arc::new(MemDisk::new()),
    )
}

async fn start_scripted(
    reply: impl Fn(&str) -> Reply + Send + Sync + 'static,
) -> (MockServer, Arc<dyn Bucket>) {
    let server = MockServer::start(reply).await;
    let bucket = open(settings(&server)).unwrap();
    (server, bucket)
}

fn ok(body: &str) -> Reply {
    Reply::KeepAlive(response(200, body))
}

#[tokio::test]
async fn requests_share_a_connection_and_an_upload_has_a_checksum() {
    let (server, bucket) = start_scripted(|_| ok("abc")).await;
    bucket.put("segments/1", "abc".into()).await.unwrap();
    bucket.delete("segments/1").await.unwrap();
    assert_eq!(server.connections(), [0, 0]);
    let heads = server.heads();
    assert!(heads[0].starts_with("PUT /cold/cluster/a/segments/1 HTTP/1.1"), "{heads:?}");
    assert!(heads[0].contains(&format!("host: 127.0.0.1:{}\r\n", server.port)), "{heads:?}");
    assert!(heads[0].contains("x-amz-checksum-sha256: ungWv48Bz+pBQUDeXa4iI7ADYaOWF3qctBD/YfIAFa0="));
    assert!(heads[1].starts_with("DELETE /cold/cluster/a/segments/1 "), "{heads:?}");
}

#[tokio::test]
async fn a_store_that_refuses_the_checksum_of_a_part_gets_the_next_upload_without_it() {
    let (server, bucket) = start_scripted(|head| match head.split(' ').next() {
        Some("POST") if head.contains("uploadId") => {
            ok("<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
        }
        Some("POST") => {
            ok("<InitiateMultipartUploadResult><UploadId>7</UploadId></InitiateMultipartUploadResult>")
        }
        _ if head.contains("x-amz-checksum-sha256") => error_reply(501, "NotImplemented"),
        _ => ok(""),
    })
    .await;
    let upload = async || {
        let mut upload = bucket.upload("segments/1").await?;
        upload.put_part("abc".into()).await?;
        upload.complete().await
    };
    assert!(upload().await.unwrap_err().to_string().contains("objectStoreChecksumHeader"));
    upload().await.unwrap();
    let without = open(S3Settings { checksum_header: false, ..settings(&server) }).unwrap();
    without.put("segments/2", "abc".into()).await.unwrap();
}

#[tokio::test]
async fn a_connection_that_the_server_closed_is_replaced() {
    let (server, bucket) = start_scripted(|_| Reply::Close(response(200, "abc"))).await;
    for _ in 0..3 {
        assert_eq!(bucket.get("segments/1", None).await.unwrap(), "abc");
    }
    assert_eq!(server.connections(), [0, 1, 2]);
}

#[tokio::test]
async fn only_a_missing_object_is_missing_and_each_refusal_says_what_to_do() {
    let (_server, bucket) = start_scripted(|_| error_reply(404, "NoSuchKey")).await;
    let object = "s3://cold/cluster/a/segments/1".to_owned();
    assert_eq!(bucket.get("segments/1", None).await, Err(BucketError::Missing { object }));
    bucket.delete("segments/1").await.unwrap();
    for (status, code, advice, requests) in [
        (404, "NoSuchBucket", "check objectStoreBucket", 1),
        (404, "", "check objectStoreEndpoint", 1),
        (403, "AccessDenied", "s3:ListBucket", 1),
        (403, "SecondLevelDomainForbidden", "objectStorePathStyle=false", 1),
        (403, "PathStyleDomainForbidden", "objectStorePathStyle=false", 1),
        (400, "KMS.DisabledException", "kms:Decrypt", 1),
        (403, "InvalidObjectState", "archived", 1),
        (301, "PermanentRedirect", "objectStoreRegion", 1),
        (507, "XMinioStorageFull", "is full", 1),
        (503, "SlowDown", "overloaded", 3),
    ] {
        let (server, bucket) = start_scripted(move |_| error_reply(status, code)).await;
        let error = bucket.get("segments/1", None).await.unwrap_err();
        assert_matches!(&error, BucketError::Failed { reason, .. } if reason.contains(advice), "{error}");
        assert_eq!(server.heads().len(), requests, "{error}");
    }
}

#[tokio::test]
async fn a_read_is_repeated_after_a_503_and_after_a_short_body() {
    let count = AtomicUsize::new(0);
    let (_server, bucket) = start_scripted(move |_| match count.fetch_add(1, Ordering::Relaxed) {
        0 => error_reply(503, "SlowDown"),
        1 => Reply::Close(response(200, "abcdef").replace("def", "")),
        _ => ok("abcdef"),
    })
    .await;
    assert_eq!(bucket.get("segments/1", None).await.unwrap(), "abcdef");
}

#[tokio::test]
async fn a_whole_object_is_not_taken_for_a_range() {
    let (_server, bucket) = start_scripted(|_| ok("abcdef")).await;
    let error = bucket.get("segments/1", Some(2..4)).await.unwrap_err().to_string();
    assert!(error.contains("Range"), "{error}");
}

#[tokio::test]
async fn a_read_from_an_unresponsive_store_times_out() {
    let (_server, bucket) = start_scripted(|_| Reply::Hang).await;
    let read = tokio::time::timeout(Duration::from_secs(20), bucket.get("segments/1", None));
    let error = read.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("no progress"), "{error}");
}

#[tokio::test]
async fn an_upload_whose_part_fails_is_aborted_and_never_completed() {
    let (server, bucket) = start_scripted(|head| match head.split(' ').next() {
        Some("POST") => {
            ok("<InitiateMultipartUploadResult><UploadId>7</UploadId></InitiateMultipartUploadResult>")
        }
        _ if head.contains("partNumber=2") => error_reply(507, "XMinioStorageFull"),
        _ => ok(""),
    })
    .await;
    let mut upload = bucket.upload("segments/1").await.unwrap();
    for _ in 0..3 {
        upload.put_part("abc".into()).await.unwrap();
    }
    assert!(upload.complete().await.unwrap_err().to_string().contains("is full"));
    let heads = server.heads();
    assert_eq!(heads.iter().filter(|head| head.starts_with("POST")).count(), 1);
    assert!(heads.iter().any(|head| head.starts_with("DELETE /cold/cluster/a/segments/1?uploadId=7")));
}

#[tokio::test]
async fn a_credentials_file_is_reloaded_and_no_message_shows_its_secrets() {
    let echo = |head: &str| {
        let lines: Vec<_> = head.lines().filter(|line| line.contains("hidden")).collect();
        let body = format!("<Error><Code>SignatureDoesNotMatch</Code><Message>{lines:?}</Message></Error>");
        Reply::KeepAlive(response(403, &body))
    };
    let (server, directory) = (MockServer::start(echo).await, tempfile::tempdir().unwrap());
    let path = directory.path().join("credentials");
    let profile = std::env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    let write = |id: &str| {
        let own =
            format!("aws_access_key_id = {id}\naws_secret_access_key=hidden\naws_session_token=hidden-token");
        std::fs::write(&path, format!("[unused]\naws_access_key_id=other\n[{profile}]\n# a\n{own}\n"))
            .unwrap();
    };
    let from_file = S3Settings { credentials: Credentials::File(path.clone()), ..settings(&server) };
    write("");
    assert!(open(from_file.clone()).unwrap_err().to_string().contains("aws_access_key_id"));
    write("hidden-1");
    let bucket = open(from_file).unwrap();
    for (written, used) in [("hidden-1", "hidden-1"), ("hidden-2", "hidden-2"), ("", "hidden-2")] {
        write(written);
        let error = bucket.get("segments/1", None).await.unwrap_err();
        assert!(server.heads().last().unwrap().contains(&format!("Credential={used}/")));
        let shown = format!("{error} {error:?} {bucket:?} {:?}", settings(&server));
        assert!(!shown.contains("hidden") && shown.contains("check the credentials"), "{shown}");
    }
}

#[tokio::test]
async fn a_certificate_must_be_trusted_and_name_the_server() {
    let directory = tempfile::tempdir().unwrap();
    for (name, is_trusted, is_served) in
        [("127.0.0.1", true, true), ("127.0.0.1", false, false), ("other", true, false)]
    {
        let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
        #[expect(deprecated, reason = "the provider with post-quantum algorithms needs a large C library")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder =
            rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der()).into();
        let tls = builder.unwrap().with_no_client_auth().with_single_cert(vec![own.cert.der().clone()], key);
        let server = MockServer::with_tls(Some(Arc::new(tls.unwrap()).into()), |_| ok("abc")).await;
        let ca_file = directory.path().join("ca.pem");
        std::fs::write(&ca_file, if is_trusted { own.cert.pem() } else { other.cert.pem() }).unwrap();
        let endpoint = Some(format!("https://127.0.0.1:{}", server.port));
        let bucket = open(S3Settings { endpoint, ca_file: Some(ca_file), ..settings(&server) }).unwrap();
        match bucket.get("segments/1", None).await {
            Ok(bytes) => {
                assert!(is_served && bytes == "abc");
                bucket.put("segments/1", vec![1; 8 << 20].into()).await.unwrap();
            }
            Err(error) => assert!(!is_served && error.to_string().contains("certificate"), "{error}"),
        }
    }
}

#[test]
fn an_endpoint_is_a_server_and_nothing_more() {
    for good in ["https://s3.example.com", "http://minio:9000/", "HTTP://[::1]:80"] {
        assert!(bucket::is_endpoint(good), "{good}");
    }
    for bad in [
        "s3.example.com",
        "minio:9000",
        "ftp://a",
        "http://a:b@c",
        "http://a/b",
        "http://a?b",
        "http://a:99999",
    ] {
        assert!(!bucket::is_endpoint(bad), "{bad}");
    }
}

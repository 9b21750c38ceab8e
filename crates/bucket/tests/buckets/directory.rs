//! A directory as a bucket.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bucket::{Backend, Bucket, BucketError, BucketSettings};
use disk::Disk;
use doubles::MemDisk;

fn open(disk: &Arc<MemDisk>) -> Arc<dyn Bucket> {
    let settings =
        BucketSettings { backend: Backend::Directory("/cold".into()), prefix: "cluster/a".to_owned() };
    bucket::open(&settings, Arc::clone(disk) as Arc<dyn Disk>).unwrap()
}

fn pending_uploads(disk: &MemDisk) -> usize {
    disk.list(Path::new("/cold/cluster/a/uploads")).unwrap().len()
}

#[tokio::test]
async fn an_object_is_visible_from_its_completion_to_its_deletion() {
    let disk = Arc::new(MemDisk::new());
    let bucket = open(&disk);
    let mut upload = bucket.upload("segments/b").await.unwrap();
    upload.put_part("012".into()).await.unwrap();
    upload.put_part("345".into()).await.unwrap();
    assert!(bucket.list("segments").await.unwrap().is_empty());
    upload.complete().await.unwrap();
    bucket.put("segments/a", "x".into()).await.unwrap();
    bucket.upload("segments/c").await.unwrap().abort().await.unwrap();
    assert_eq!(pending_uploads(&disk), 0);
    assert_eq!(bucket.list("segments").await.unwrap(), ["segments/a", "segments/b"]);
    assert_eq!(bucket.get("segments/b", Some(2..4)).await.unwrap(), "23");
    assert_eq!(bucket.get("segments/b", Some(4..99)).await.unwrap(), "45");
    assert_matches!(bucket.get("segments/b", Some(6..7)).await, Err(BucketError::Failed { .. }));
    for _ in 0..2 {
        bucket.delete("segments/b").await.unwrap();
    }
    assert_matches!(bucket.get("segments/b", None).await, Err(BucketError::Missing { .. }));
}

#[tokio::test]
async fn a_power_cut_leaves_all_of_an_object_or_nothing_and_keeps_what_was_confirmed() {
    for (step, seed) in (0..24).flat_map(|step| (0..8).map(move |seed| (step, seed))) {
        let disk = Arc::new(MemDisk::new());
        let bucket = open(&disk);
        disk.power_off_after(step);
        let is_done = bucket.put("segments/a", "content".into()).await.is_ok();
        assert!(is_done || step < 23, "the steps cover a whole put");
        disk.crash_with(seed);
        match open(&disk).get("segments/a", None).await {
            Ok(bytes) => assert_eq!(bytes, "content"),
            Err(error) => {
                assert!(!is_done && matches!(error, BucketError::Missing { .. }), "{step}: {error}")
            }
        }
    }
}

#[tokio::test]
async fn an_upload_with_a_missing_part_cannot_be_completed() {
    let disk = Arc::new(MemDisk::new());
    let bucket = open(&disk);
    disk.set_capacity(Some(4));
    let mut upload = bucket.upload("segments/a").await.unwrap();
    upload.put_part(vec![1; 1 << 16].into()).await.unwrap_err();
    upload.complete().await.unwrap_err();
    assert_eq!(pending_uploads(&disk), 0);
}

#[tokio::test]
async fn a_missing_directory_is_not_an_empty_one() {
    let disk = Arc::new(MemDisk::new());
    let bucket = open(&disk);
    disk.remove_dir_all(Path::new("/cold")).unwrap();
    assert_matches!(bucket.get("segments/a", None).await, Err(BucketError::Failed { .. }));
    bucket.list("manifests").await.unwrap_err();
    bucket.put("segments/a", "x".into()).await.unwrap_err();
}

#[tokio::test]
async fn no_key_leaves_the_prefix() {
    let bucket = open(&Arc::new(MemDisk::new()));
    for key in ["../b/segments/a", "/a", "segments//a", ""] {
        bucket.put(key, "x".into()).await.expect_err(key);
    }
}

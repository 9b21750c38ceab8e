//! Tests of `DiskReserve`.

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskReserve, replace_file};
use doubles::MemDisk;

#[test]
fn a_reserve_is_released_only_on_a_full_disk_and_takes_back_what_is_left() {
    let (disk, root) = (MemDisk::new(), Path::new("/"));
    let available = || disk.space(root).unwrap().available;
    disk.set_capacity(Some(1_000));
    let reserve = DiskReserve::new(Arc::new(disk.clone()), root, 100);
    reserve.refill(50);
    disk.crash();
    assert!(!reserve.release_if_disk_full());
    replace_file(&disk, Path::new("/other"), &[1; 850]).unwrap();
    assert!(available() == 0 && reserve.release_if_disk_full());
    replace_file(&disk, Path::new("/snapshot"), &[1; 120]).unwrap();
    reserve.refill(50);
    assert_eq!(available(), 0);
    disk.remove(Path::new("/other")).unwrap();
    reserve.refill(50);
    assert_eq!(available(), 1_000 - 120 - 150);
}

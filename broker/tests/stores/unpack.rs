//! Unpacks the output of `write.py`: one zlib stream of files, each stored as its non-zero ranges.

use std::io::Read;
use std::path::Path;

use disk::{Disk, OpenMode};

/// Writes the files of a packed store below `root`.
pub fn unpack(packed: &[u8], disk: &dyn Disk, root: &Path) {
    let mut bytes = Vec::new();
    flate2::read::ZlibDecoder::new(packed).read_to_end(&mut bytes).expect("a zlib stream");
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let name_bytes = read_number(&mut rest, 2);
        let name = String::from_utf8(take_bytes(&mut rest, name_bytes).to_vec()).expect("a name");
        let path = root.join(name);
        disk.create_dir_all(path.parent().expect("a directory")).expect("made");
        let file = disk.open(&path, OpenMode::CreateNew).expect("made");
        file.set_len(read_number(&mut rest, 8) as u64).expect("sized");
        for _ in 0..read_number(&mut rest, 4) {
            let (position, len) = (read_number(&mut rest, 8), read_number(&mut rest, 4));
            file.write_at(position as u64, take_bytes(&mut rest, len)).expect("written");
        }
        file.sync_data().expect("synced");
        disk.sync_dir(path.parent().expect("a directory")).expect("synced");
    }
}

fn take_bytes<'a>(rest: &mut &'a [u8], len: usize) -> &'a [u8] {
    let (taken, left) = rest.split_at(len);
    *rest = left;
    taken
}

fn read_number(rest: &mut &[u8], len: usize) -> usize {
    take_bytes(rest, len).iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

//! The product's only module with `unsafe`: a read-only map of a file, and hints to kernel and processor about its bytes.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::io;
use std::ops::Range;

use memmap2::{Mmap, MmapOptions, UncheckedAdvice};

use crate::platform;

// SAFETY: these are the declarations of the C library, and `getpagesize` has no precondition. rustix has no `mincore`.
unsafe extern "C" {
    safe fn getpagesize() -> c_int;
    fn mincore(start: *mut c_void, len: usize, pages: *mut u8) -> c_int;
}

/// Maps the first `len` bytes of `file`. The map stays valid after the file is unlinked.
pub(crate) fn map(file: &File, len: usize) -> io::Result<Mmap> {
    // SAFETY: the map is sound as long as its bytes do not change while a reader holds them. `Segments` hands out only
    // written ranges, and overwrites them in two cases. After `Segments::truncate`, the tail was never exposed to a
    // client: its only slices are queued for another replica, the kernel copies them to a socket, and the replica's
    // checksum rejects mixed bytes. `Segments::repair` normally replaces the file with a copy; on a full disk it
    // overwrites only bytes that are already corrupt and fail a reader's checksum. A file is truncated only while it
    // has no map.
    unsafe { MmapOptions::new().len(len).map(file) }
}

/// Removes the pages of a range from the process's page tables. They stay in the page cache. A failure costs only memory.
pub(crate) fn unmap_pages(map: &Mmap, range: Range<usize>) {
    assert!(range.end <= map.len(), "the range is inside the map");
    // SAFETY: all maps come from `map`, so they are shared and read-only. The next access gets the same bytes from the file.
    let _ = unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, range.start, range.len()) };
}

/// Faults in these page-aligned bytes of a map, and returns whether that succeeded. An unreadable page gives false
/// here, whereas touching it would raise `SIGBUS`. Needs Linux 5.14; elsewhere the result is always false.
pub(crate) fn populate(bytes: &[u8]) -> bool {
    let Some(advice) = platform::POPULATE else { return false };
    let start = bytes.as_ptr().cast_mut().cast();
    // SAFETY: the advice changes neither the bytes nor the map; the kernel refuses a range that is no map.
    unsafe { rustix::mm::madvise(start, bytes.len(), advice) }.is_ok()
}

pub(crate) fn page_bytes() -> usize {
    getpagesize() as usize
}

/// Whether these page-aligned bytes of a map are all in the page cache; true if `mincore` fails.
pub(crate) fn is_cached(bytes: &[u8]) -> bool {
    const PAGES: usize = 256;
    let (mut pages, page_bytes) = ([0_u8; PAGES], page_bytes());
    bytes.chunks(PAGES * page_bytes).all(|chunk| {
        // SAFETY: the kernel writes one byte for each page of the chunk, which has at most `PAGES`. It does not touch the chunk.
        let status = unsafe { mincore(chunk.as_ptr().cast_mut().cast(), chunk.len(), pages.as_mut_ptr()) };
        status != 0 || pages[..chunk.len().div_ceil(page_bytes)].iter().all(|page| page & 1 == 1)
    })
}

/// Prefetches these bytes into the CPU cache, so that the reader does not stall on each cache line.
pub fn prefetch(bytes: &[u8]) {
    const CACHE_LINE: usize = 64;
    #[cfg(target_arch = "x86_64")]
    for line in bytes.chunks(CACHE_LINE) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: the instruction reads nothing that a program could see, and no address makes it fail.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(line.as_ptr().cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (bytes, CACHE_LINE);
}

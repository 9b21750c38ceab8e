//! Derives the hash keys of `HashMap`s from a run's seed. Iteration order decides, for instance, which waiting consumer
//! gets a message, so a run with keys from the kernel would not be reproducible.
//!
//! The standard library gets a thread's keys from `getrandom`, and replacing that function is the only way to set them.
#![allow(unsafe_code)]

use std::cell::RefCell;
use std::ffi::c_uint;
use std::fs::File;
use std::io::Read;

use workloads::Rng;

thread_local! {
    static RNG: RefCell<Option<Rng>> = const { RefCell::new(None) };
}

/// Draws the calling thread's hash keys from `rng`. The thread must not have created a hash table yet.
pub(super) fn seed_from(rng: Rng) {
    RNG.set(Some(rng));
}

/// Replaces the C library's function in programs that link this crate. Threads without a run still get the kernel's bytes.
///
/// # Safety
///
/// `buffer` must be valid for writes of `len` bytes.
// SAFETY: the signature is that of getrandom(2), and no other crate defines the symbol.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, _flags: c_uint) -> isize {
    let mut bytes = vec![0; len];
    RNG.with_borrow_mut(|rng| match rng {
        Some(rng) => bytes.fill_with(|| rng.next_u64() as u8),
        None => File::open("/dev/urandom")
            .and_then(|mut file| file.read_exact(&mut bytes))
            .expect("/dev/urandom is readable"),
    });
    // SAFETY: the caller gives `len` writable bytes, and `bytes` is a new allocation of that length.
    unsafe { buffer.copy_from_nonoverlapping(bytes.as_ptr(), len) };
    len.cast_signed()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn order_of_a_table(seed: Option<u64>) -> Vec<u32> {
        let on_new_thread = move || {
            seed.map(Rng::new).into_iter().for_each(seed_from);
            (0..100).collect::<HashSet<_>>().into_iter().collect()
        };
        std::thread::spawn(on_new_thread).join().unwrap()
    }

    #[test]
    fn the_seed_decides_the_order_of_a_hash_table() {
        assert_eq!(order_of_a_table(Some(1)), order_of_a_table(Some(1)));
        assert_ne!(order_of_a_table(Some(1)), order_of_a_table(Some(2)));
        assert_ne!(order_of_a_table(None), order_of_a_table(None));
    }
}

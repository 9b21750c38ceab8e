//! Panics of a run, also those that the product catches: each is a bug.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Collects the panics of each thread from now on. They are printed too, because one may end the run before it reports them.
pub(super) fn install_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
            print(panic);
        }));
    });
}

/// The panics of this thread since this was last called.
pub(super) fn take() -> Vec<String> {
    PANICS.take()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_panic_that_was_caught_is_collected() {
        install_hook();
        std::panic::catch_unwind(|| "x".parse::<u8>().expect("a lane fails")).unwrap_err();
        assert_matches!(&take()[..], [panic] if panic.contains("a lane fails"));
    }
}

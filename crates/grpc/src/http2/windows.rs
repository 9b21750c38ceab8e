//! Flow control for received data. Source: RFC 9113, 5.2 and 6.9.

#[derive(Debug)]
pub(super) struct ReceiveWindow {
    size: i64,
    /// What the client may still send.
    remaining: i64,
    /// Bytes received since the last WINDOW_UPDATE.
    read: i64,
}

impl ReceiveWindow {
    pub(super) fn new(size: i64) -> Self {
        Self { size, remaining: size, read: 0 }
    }

    /// Accounts for received bytes; false if they exceed the window.
    pub(super) fn consume(&mut self, bytes: u32) -> bool {
        self.remaining -= i64::from(bytes);
        self.read += i64::from(bytes);
        self.remaining >= 0
    }

    /// The increment for a WINDOW_UPDATE, once half of the window is used.
    pub(super) fn reopen(&mut self) -> Option<u32> {
        if self.read < self.size / 2 {
            return None;
        }
        let bytes = std::mem::take(&mut self.read);
        self.remaining += bytes;
        // A window is smaller than 2 GiB.
        Some(bytes as u32)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_client_that_respects_its_window_can_always_continue(sends in prop::collection::vec(1_u32..200, 1..100)) {
            let (mut window, mut remaining) = (ReceiveWindow::new(100), 100);
            for bytes in sends {
                let bytes = bytes.min(remaining);
                prop_assert!(window.consume(bytes));
                remaining = remaining - bytes + window.reopen().unwrap_or(0);
                prop_assert!(remaining > 0 && remaining <= 100);
            }
            prop_assert!(!window.consume(remaining + 1));
        }
    }
}

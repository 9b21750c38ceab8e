//! The memory budget shared by all connections: requests, their decoded form, headers, unread responses and buffers.
//!
//! Invariant: a connection's limit depends on what is still free. So no connection takes everything, and one that holds
//! little is served while others are refused (docs/adr/0043-grpc-admission.md).
//!
//! Each connection counts its own bytes and updates the shared total in steps, to avoid cache-line contention on every
//! request.

use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering};

use bytes::Bytes;

use crate::error::GrpcError;

/// The budget is counted in this many steps, of 32 KiB by default. A connection's incomplete step is not counted.
const STEPS: usize = 16_384;

/// The purpose of an allocation, which determines how much its connection may hold in total.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryClass {
    /// A small request, or a response that was already built: up to eight times the free budget.
    Urgent,
    /// A large request, or messages for a consumer: up to the free budget.
    Bulk,
    /// Memory without a deadline, such as a stream: up to the free budget, minus a quarter of the total.
    LongLived,
    /// An unauthenticated stream: up to the free budget, minus three quarters of the total.
    Unauthenticated,
}

/// The part of the budget that one connection uses.
#[derive(Debug)]
pub(crate) struct MemoryAccount {
    used: AtomicUsize,
    step: usize,
    max: usize,
    /// The total of all connections, in whole steps. Briefly negative if two threads report out of order.
    total_steps: Arc<AtomicIsize>,
}

impl Default for MemoryAccount {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl MemoryAccount {
    /// The first account of a new budget.
    pub(crate) fn new(max: usize) -> Self {
        Self { used: AtomicUsize::new(0), step: (max / STEPS).max(1), max, total_steps: Arc::default() }
    }

    pub(crate) fn for_new_connection(&self) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), total_steps: Arc::clone(&self.total_steps), ..*self })
    }

    /// The bytes that all connections have reported.
    pub(crate) fn total_used(&self) -> usize {
        usize::try_from(self.total_steps.load(Ordering::Relaxed)).unwrap_or(0) * self.step
    }

    /// Whether the connection must drop calls stalled by their client: it holds more than is free, or little is free.
    pub(crate) fn must_drop_stalled_calls(&self) -> bool {
        let used = self.used.load(Ordering::Relaxed);
        used >= self.step && self.free() < used.max(self.max / 8)
    }

    fn free(&self) -> usize {
        self.max.saturating_sub(self.total_used())
    }

    fn allows(&self, used: usize, class: MemoryClass) -> bool {
        used < self.step
            || match class {
                MemoryClass::Urgent => used / 8 < self.free(),
                MemoryClass::Bulk => used <= self.free(),
                MemoryClass::LongLived => used + self.max / 4 <= self.free(),
                MemoryClass::Unauthenticated => used + self.max / 4 * 3 <= self.free(),
            }
    }

    /// Adds `bytes`, and returns the connection's new total.
    fn charge(&self, bytes: usize) -> usize {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        self.report(before, before + bytes);
        before + bytes
    }

    fn release(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.report(before, before - bytes);
    }

    fn report(&self, before: usize, after: usize) {
        if before.max(after) >= self.step {
            let steps = (after / self.step) as isize - (before / self.step) as isize;
            if steps != 0 {
                self.total_steps.fetch_add(steps, Ordering::Relaxed);
            }
        }
    }
}

/// Bytes that are charged to a connection, until this is dropped.
#[derive(Debug, Default)]
pub struct MemoryReservation {
    account: Arc<MemoryAccount>,
    bytes: usize,
}

impl MemoryReservation {
    pub(crate) fn new(account: &Arc<MemoryAccount>) -> Self {
        Self { account: Arc::clone(account), bytes: 0 }
    }

    /// An empty reservation on the same connection.
    pub fn new_empty(&self) -> Self {
        Self::new(&self.account)
    }

    /// The bytes that are charged.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges more bytes, if the connection may hold them.
    pub fn try_grow(&mut self, bytes: usize, class: MemoryClass) -> Result<(), GrpcError> {
        if !self.account.allows(self.account.charge(bytes), class) {
            self.account.release(bytes);
            return Err(GrpcError::OverBudget);
        }
        self.bytes += bytes;
        Ok(())
    }

    /// Sets the charge to `bytes`, even over budget: for memory that is already allocated.
    pub fn resize(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.account.charge(bytes - self.bytes);
        } else if bytes < self.bytes {
            self.account.release(self.bytes - bytes);
        }
        self.bytes = bytes;
    }

    /// Wraps `bytes` so that they stay charged until their last slice is dropped.
    pub fn attach_to(mut self, bytes: Bytes) -> Bytes {
        self.resize(bytes.len());
        Bytes::from_owner(ReservedBytes { bytes, _reservation: self })
    }
}

struct ReservedBytes {
    bytes: Bytes,
    _reservation: MemoryReservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const STEP: usize = 100;
    const MAX: usize = STEP * STEPS;

    /// A new connection that reserves as much as it can.
    fn greedy(budget: &MemoryAccount, class: MemoryClass) -> MemoryReservation {
        let mut reservation = MemoryReservation::new(&budget.for_new_connection());
        while reservation.try_grow(STEP, class).is_ok() {}
        reservation
    }

    #[test]
    fn one_connection_never_gets_the_whole_budget() {
        let budget = MemoryAccount::new(MAX);
        for (class, percent) in [
            (MemoryClass::Urgent, 88),
            (MemoryClass::Bulk, 50),
            (MemoryClass::LongLived, 37),
            (MemoryClass::Unauthenticated, 12),
        ] {
            assert_eq!(greedy(&budget, class).bytes() * 100 / MAX, percent, "{class:?}");
            assert_eq!(budget.total_used(), 0);
        }
    }

    #[test]
    fn what_has_no_deadline_leaves_a_quarter_free() {
        let budget = MemoryAccount::new(MAX);
        let held: Vec<MemoryReservation> =
            (0..100).map(|_| greedy(&budget, MemoryClass::LongLived)).collect();
        assert!(budget.total_used() <= MAX / 4 * 3 && held[99].bytes() == 0);
        assert!(greedy(&budget, MemoryClass::Bulk).bytes() >= MAX / 8);
    }

    #[test]
    fn a_full_budget_serves_connections_that_hold_little_and_has_the_others_shed() {
        let budget = MemoryAccount::new(MAX);
        let first = greedy(&budget, MemoryClass::Bulk);
        assert!(!first.account.must_drop_stalled_calls());
        let _others: Vec<MemoryReservation> =
            (0..100).map(|_| greedy(&budget, MemoryClass::Urgent)).collect();
        assert!(budget.total_used() <= MAX && first.account.must_drop_stalled_calls());
        let mut small = MemoryReservation::new(&budget.for_new_connection());
        assert!(
            small.try_grow(STEP - 1, MemoryClass::LongLived).is_ok()
                && !small.account.must_drop_stalled_calls()
        );
        assert_matches!(small.try_grow(8 * STEP, MemoryClass::Urgent), Err(GrpcError::OverBudget));
        assert_eq!(small.bytes(), STEP - 1);
    }
}

//! Keeps the messages of push consumers with them when a test advances the clock.

use progress::AckAction;

use super::table::PopTable;

impl PopTable {
    /// Lets the leases of a group last `ms` longer: its consumer would have renewed it during that time.
    pub(crate) fn extend_leases(&self, group: &str, ms: i64) {
        for (topic, id) in self.queues_of(group) {
            let Some(queue) = self.find(group, &topic, id) else { continue };
            let mut state = queue.lock();
            let leased = state.pop_state.all_unacked().filter(|(_, last)| last.held_by.is_client());
            for (offset, last) in leased.collect::<Vec<_>>() {
                state.pop_state.apply_ack(
                    offset,
                    last.popped_ms,
                    AckAction::Renew(ms, last.held_by),
                    last.visible_ms,
                );
                self.mark_dirty(&queue, &mut state);
            }
        }
    }
}

//! How many segments are cleared of waiting messages: a pure decision.
//!
//! Always true: moves end. A move frees at least as much as it writes, so the part of the log that retention wants shrinks until
//! it is mostly waiting messages. A disk that is stuck gets one pass over the log for any gain.

/// The basis of the decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Survey<'a> {
    /// The bytes that a move would write for each segment that retention could delete, from the floor's segment on.
    pub(super) waiting: &'a [u64],
    pub(super) segment_bytes: u64,
    /// The most segments to clear now.
    pub(super) wanted: usize,
    /// The bytes that the log can still take.
    pub(super) room: u64,
    /// The disk is too full even for deliveries, so no wait can end unless a move frees space.
    pub(super) is_stuck: bool,
}

/// The decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plan {
    /// Move the waiting messages of so many segments.
    Clear(usize),
    /// The segments are mostly waiting messages.
    NotWorthIt,
    /// The disk cannot take the copies.
    NoRoom,
}

/// Segments full of waiting messages are cleared if those behind them make up for it.
pub(super) fn plan(survey: Survey<'_>) -> Plan {
    let Survey { waiting, segment_bytes, wanted, room, is_stuck } = survey;
    let totals = || {
        (1..).zip(waiting).scan(0, |written, (segments, bytes): (usize, _)| {
            *written += bytes;
            Some((segments, *written))
        })
    };
    let gain = |(segments, written): (usize, u64)| {
        let cost = if is_stuck { written } else { 2 * written };
        Some(((segments as u64 * segment_bytes).checked_sub(cost)?, segments))
    };
    // Each cleared segment makes room for the copies of the next one.
    let is_possible = |(segments, written): &(usize, u64)| {
        *written <= room.saturating_add((*segments as u64 - 1) * segment_bytes)
    };
    let Some((_, best)) = totals().take_while(is_possible).filter_map(gain).max() else {
        return if totals().filter_map(gain).next().is_some() { Plan::NoRoom } else { Plan::NotWorthIt };
    };
    // Producers need space too, until retention has deleted these segments.
    let fitting = totals().take(best.min(wanted)).take_while(|(_, written)| *written <= room / 2).count();
    Plan::Clear(fitting.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(waiting: &[u64]) -> Survey<'_> {
        Survey { waiting, segment_bytes: 100, wanted: usize::MAX, room: u64::MAX, is_stuck: false }
    }

    #[test]
    fn a_move_frees_at_least_what_it_writes() {
        for (waiting, planned) in [
            (&[][..], Plan::NotWorthIt),
            (&[1], Plan::Clear(1)),
            (&[50], Plan::Clear(1)),
            (&[51], Plan::NotWorthIt),
            (&[95, 95, 95], Plan::NotWorthIt),
            (&[95, 95, 0, 0], Plan::Clear(4)),
            (&[1, 1, 95], Plan::Clear(2)),
        ] {
            assert_eq!(plan(survey(waiting)), planned, "{waiting:?}");
        }
    }

    #[test]
    fn one_move_is_no_larger_than_retention_wants_and_the_disk_takes() {
        let waiting = survey(&[90, 90, 0, 0, 0]);
        assert_eq!(plan(Survey { wanted: 1, ..waiting }), Plan::Clear(1));
        assert_eq!(plan(Survey { room: 359, ..waiting }), Plan::Clear(1));
        assert_eq!(plan(Survey { room: 360, ..waiting }), Plan::Clear(5));
        assert_eq!(plan(Survey { room: 89, ..waiting }), Plan::NoRoom);
        assert_eq!(plan(Survey { room: 250, ..survey(&[200, 200, 0, 0, 0, 0, 0, 0]) }), Plan::NoRoom);
    }

    #[test]
    fn a_disk_that_takes_no_delivery_is_cleared_unless_that_loses_space() {
        assert_eq!(plan(Survey { is_stuck: true, ..survey(&[150, 75]) }), Plan::NotWorthIt);
        assert_eq!(plan(Survey { is_stuck: true, ..survey(&[99]) }), Plan::Clear(1));
        assert_eq!(plan(Survey { is_stuck: true, ..survey(&[75, 75, 75, 75]) }), Plan::Clear(4));
    }
}

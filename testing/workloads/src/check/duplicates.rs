//! Checks that the broker deduplicates send retries, for producers that use a new id per message and retry
//! unacknowledged sends.
//!
//! Only the cases in `docs/guarantees.md` excuse a duplicate: a fault may have broken the connection with the ack in
//! flight, a SYNC_MASTER died, or the leader died between storing a dead letter and acknowledging it. With several
//! broker names, a retry may also go to a different name. Neither a send's duration nor the number of leader deaths is
//! an excuse, unless the send started while a majority had no power.

use std::collections::{BTreeMap, BTreeSet};

use super::spans::{FaultEffect, FaultSpan};
use super::{Excuse, Finding, Incidents};
use crate::history::{Call, OpOutcome, Operation, QUEUES_PER_NAME};
use crate::view::Mode;

/// Set in a dead letter's value, to distinguish it from the original message in the history.
pub const DEAD_LETTER_BIT: u64 = 1 << 63;

/// How long after its end a fault may still affect connections.
const GRACE_PERIOD_US: u64 = 5_000_000;

/// The time after which a gRPC client abandons an attempt and closes its connection.
const ATTEMPT_TIMEOUT_US: u64 = 3_000_000;
/// The time after a power cut by which no affected broker is still running.
const POWER_OFF_DELAY_US: u64 = 100_000;

/// The faults that crash the leader or master, alone or with others. The next leader deduplicates retries of the sends
/// that may be unacknowledged.
const LEADER_CRASHES: [&str; 10] = [
    "Kill(Leader)",
    "Kill(Majority)",
    "Kill(All)",
    "KillMidway(Leader)",
    "PowerCut(Leader)",
    "PowerCut(Majority)",
    "PowerCut(All)",
    "kill-leader",
    "kill-all",
    "power-leader",
];

/// The excuse, if any, that this fault gives for a duplicate within one broker name.
fn excuse_of(fault: &FaultSpan, incidents: &Incidents, is_first_name: bool) -> Option<Excuse> {
    let mode = incidents.mode;
    let nemesis = if incidents.has_hit_leader(fault) {
        &fault.nemesis.replace("(Any)", "(Leader)")
    } else {
        &fault.nemesis
    };
    // Faults target the leader of the first broker name. For other names, that process may be only an endpoint.
    if is_first_name && LEADER_CRASHES.contains(&nemesis.as_str()) {
        // The slave may be missing the master's last messages.
        return Excuse::MasterKilled.when(mode == Mode::SyncMaster);
    }
    match fault.effect? {
        FaultEffect::Crash | FaultEffect::PowerCut | FaultEffect::Cut | FaultEffect::Lag => {
            Some(Excuse::ResponseLost)
        }
        // A Raft leader reports an unknown outcome before its client times out. A classic master waits longer for its
        // disk.
        FaultEffect::SlowDisk => Excuse::ClientGaveUp.when(!mode.is_raft()),
        // A stopping endpoint may cancel a send that a stopping follower still holds. The follower has stopped reading,
        // so it misses the close.
        FaultEffect::Stop if mode.is_raft() => Excuse::ResponseLost.when(nemesis == "Stop(All)"),
        // A SYNC_MASTER without a slave reports the message as unreplicated, and gRPC clients retry.
        FaultEffect::Stop => Excuse::NoSlave.when(mode == Mode::SyncMaster),
        FaultEffect::Transfer | FaultEffect::FullDisk | FaultEffect::Clock => None,
    }
}

/// Whether a send started while a majority had no power or all replicas were stopping, and outlasted the attempt
/// timeout. An attempt that mostly waits for a leader may time out while a follower holds it, even if the leader then
/// responds promptly.
fn may_time_out(fault: &FaultSpan, invoked: u64, returned: u64) -> bool {
    let power_off = fault.from.saturating_add(POWER_OFF_DELAY_US)..fault.to;
    let leaves_no_leader =
        ["PowerCut(All)", "PowerCut(Majority)", "Stop(All)"].contains(&fault.nemesis.as_str());
    leaves_no_leader && power_off.contains(&invoked) && returned - invoked >= ATTEMPT_TIMEOUT_US
}

/// Checks the messages that consumers received at more than one offset.
pub fn check(operations: &[Operation], incidents: &Incidents) -> Finding {
    let mut finding = Finding::new("repeats");
    let mut locations: BTreeMap<u64, BTreeSet<(u32, u64)>> = BTreeMap::new();
    for operation in operations {
        if let Call::Consume { queue, offset, value, .. } = operation.call {
            locations.entry(value).or_default().insert((queue, offset));
        }
    }
    // Only values sent once are checked: two consumers may both dead-letter a message, which stores two dead letters.
    let mut sends: BTreeMap<u64, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        if let Call::Send { value, .. } | Call::SendOrdered { value, .. } = operation.call {
            sends.entry(value).or_default().push(operation);
        }
    }
    for (value, sends) in &sends {
        let [operation] = sends.as_slice() else { continue };
        let Some(copies) = locations.get(value).filter(|locations| locations.len() > 1) else { continue };
        if operation.outcome != OpOutcome::Ok {
            continue;
        }
        let until = operation.returned.unwrap_or(u64::MAX);
        let since = operation.invoked.saturating_sub(GRACE_PERIOD_US);
        let names: BTreeSet<u32> = copies.iter().map(|(queue, _)| queue / QUEUES_PER_NAME).collect();
        let (name, is_dead_letter) = (names.last().copied().unwrap_or(0), value & DEAD_LETTER_BIT != 0);
        let fault_excuse = |fault: &FaultSpan| match fault.effect? {
            // A dead letter is not deduplicated as a send retry: its request runs again unless the message was
            // acknowledged.
            FaultEffect::Crash | FaultEffect::PowerCut | FaultEffect::SlowDisk if is_dead_letter => {
                Some(Excuse::DeadLetter)
            }
            _ if !is_dead_letter && names.len() == copies.len() => Some(Excuse::OtherBrokerName),
            _ if may_time_out(fault, operation.invoked, until) => Some(Excuse::ClientGaveUp),
            _ => excuse_of(fault, incidents, name == 0),
        };
        let has_failed = incidents.lossy_outages(name, operation.invoked..=until, until, 0).next().is_some();
        let mut near = incidents.spans.iter().filter(|fault| fault.overlaps(since, until));
        let excuse =
            Excuse::DeadLetter.when(is_dead_letter && has_failed).or_else(|| near.find_map(fault_excuse));
        finding.add_violation(excuse, "stored twice", || {
            format!("value {value}, sent from {} to {until} us, is at {copies:?}", operation.invoked)
        });
    }
    finding
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{OutageKind, Verdict};
    use crate::history::{FaultPhase, FaultRecord};

    fn check(operations: &[Operation], faults: &[(u64, FaultRecord)], mode: Mode) -> Finding {
        super::check(operations, &Incidents::new(mode, faults, Vec::new()))
    }

    fn operation(call: Call, invoked: u64, returned: u64) -> Operation {
        let returned = Some(returned);
        Operation {
            op: invoked,
            process: 0,
            invoked,
            returned,
            outcome: OpOutcome::Ok,
            call,
            response: None,
            error: None,
        }
    }

    fn run(took_us: u64, offsets: &[u64]) -> Vec<Operation> {
        let sent = operation(Call::Send { queue: 0, value: 7 }, 10_000_000, 10_000_000 + took_us);
        let got = |offset: &u64| {
            let call = Call::Consume { consumer: 0, queue: 0, offset: *offset, value: 7 };
            operation(call, 20_000_000, 20_000_001)
        };
        std::iter::once(sent).chain(offsets.iter().map(got)).collect()
    }

    fn fault(id: u32, nemesis: &str, from: u64) -> [(u64, FaultRecord); 2] {
        let record = |phase| FaultRecord {
            id,
            nemesis: nemesis.to_owned(),
            phase,
            nodes: vec![],
            what: String::new(),
        };
        [(from, record(FaultPhase::Installed)), (from + 1_000_000, record(FaultPhase::Healed))]
    }

    #[test]
    fn a_dead_letter_may_be_stored_twice_after_a_leader_crash_and_not_after_a_transfer() {
        let mut run = run(100, &[3, 4]);
        for operation in &mut run {
            if let Call::Send { value, .. } | Call::Consume { value, .. } = &mut operation.call {
                *value |= DEAD_LETTER_BIT;
            }
        }
        let verdict = |nemesis| check(&run, &fault(1, nemesis, 9_999_000), Mode::Raft).verdict;
        assert_eq!((verdict("Kill(Leader)"), verdict("Transfer")), (Verdict::Valid, Verdict::Invalid));
    }

    #[test]
    fn an_attempt_that_started_during_a_power_cut_may_time_out() {
        let verdict = |took_us| {
            check(&run(took_us, &[3, 4]), &fault(1, "PowerCut(All)", 9_500_000), Mode::Raft).verdict
        };
        assert_eq!((verdict(6_009_000), verdict(2_000_000)), (Verdict::Valid, Verdict::Invalid));
    }

    #[test]
    fn a_retry_may_reach_another_broker_name_during_a_fault() {
        let mut run = run(100, &[3, 4]);
        run[2].call = Call::Consume { consumer: 0, queue: QUEUES_PER_NAME, offset: 4, value: 7 };
        assert_eq!(check(&run, &fault(1, "Transfer", 9_999_000), Mode::Raft).verdict, Verdict::Valid);
        assert_eq!(check(&run, &[], Mode::Raft).verdict, Verdict::Invalid);
        assert_eq!(
            check(&run, &fault(1, "Kill(NameServer)", 9_999_000), Mode::Raft).verdict,
            Verdict::Invalid
        );
    }

    #[test]
    fn a_message_is_stored_twice_only_where_the_documents_say_so() {
        let verdict = |took_us, offsets: &[u64], faults: &[(u64, FaultRecord)], mode| {
            check(&run(took_us, offsets), faults, mode).verdict
        };
        let fault = |nemesis| fault(1, nemesis, 9_999_000);
        assert_eq!(verdict(100, &[3], &[], Mode::Raft), Verdict::Valid);
        for took_us in [100, 2_500_000, 9_000_000] {
            let twice = |faults: &[(u64, FaultRecord)], mode| verdict(took_us, &[3, 4], faults, mode);
            assert_eq!(twice(&[], Mode::Raft), Verdict::Invalid);
            for merged in ["Kill(Leader)", "PowerCut(All)", "HangingDisk(Leader)", "Transfer", "Stop(Any)"] {
                assert_eq!(twice(&fault(merged), Mode::Raft), Verdict::Invalid, "{merged}");
            }
            assert_eq!(twice(&fault("Kill(Leader)"), Mode::SyncMaster), Verdict::Valid);
            assert_eq!(twice(&fault("Kill(Leader)"), Mode::AsyncMaster), Verdict::Invalid);
            assert_eq!(twice(&fault("Kill(Any)"), Mode::SingleSync), Verdict::Invalid);
            assert_eq!(twice(&fault("Transfer"), Mode::SyncMaster), Verdict::Invalid);
            assert_eq!(twice(&fault("Stop(Any)"), Mode::SyncMaster), Verdict::Valid);
            assert_eq!(twice(&fault("Stop(Any)"), Mode::AsyncMaster), Verdict::Invalid);
            assert_eq!(twice(&fault("HangingDisk(Leader)"), Mode::SingleSync), Verdict::Valid);
            for cut in ["Partition", "Kill(Any)", "Pause(Leader)", "Stop(All)"] {
                assert_eq!(twice(&fault(cut), Mode::Raft), Verdict::Valid, "{cut}");
                let both = [
                    fault("Kill(Leader)"),
                    fault(cut).map(|(at, record)| (at, FaultRecord { id: 2, ..record })),
                ];
                assert_eq!(twice(&both.concat(), Mode::Raft), Verdict::Valid, "{cut}");
            }
        }
    }

    #[test]
    fn a_fault_excuses_a_duplicate_only_if_it_is_named_and_near() {
        let verdict = |nemesis, at| check(&run(100, &[3, 4]), &fault(1, nemesis, at), Mode::Raft).verdict;
        for nemesis in ["Meteor", "Reconfigure(All)", "SlowBucket", "Neighbour", "rolling-restart"] {
            assert_eq!(verdict(nemesis, 9_999_000), Verdict::Invalid, "{nemesis}");
        }
        let is_valid = |at| verdict("Partition", at) == Verdict::Valid;
        assert_eq!([3_999_999, 4_000_000, 10_000_100, 10_000_101].map(is_valid), [false, true, true, false]);
    }

    #[test]
    fn a_random_crash_that_hits_the_leader_loses_no_response() {
        let is_valid =
            |incidents: &Incidents| super::check(&run(100, &[3, 4]), incidents).verdict == Verdict::Valid;
        for nemesis in ["Kill(Any)", "PowerCut(Any)"] {
            let crash =
                |mode, node| Incidents::none(mode).with_fault(nemesis, &[node], 10_000_000, 15_000_000);
            assert_eq!([0, 1].map(|node| is_valid(&crash(Mode::AsyncMaster, node))), [false, true]);
            assert!(is_valid(&crash(Mode::Raft, 1)));
            let failover = crash(Mode::Raft, 1).with_outage(OutageKind::Failover, 9_990_000, 12_000_000);
            assert!(!is_valid(&failover));
            assert!(is_valid(&failover.with_fault("Kill(Leader)", &[0], 9_995_000, 11_000_000)));
        }
    }
}

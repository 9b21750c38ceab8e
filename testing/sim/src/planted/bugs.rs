//! The planted bugs that runs must find. `crates/disk/src/planted.rs` describes each.

/// One planted bug.
#[derive(Debug, Clone, Copy)]
pub(super) struct PlantedBug {
    /// The value of `TRIREME_PLANT`.
    pub(super) name: &'static str,
    /// The workload, the kind of cluster and the faults that a seed must have to show the bug. Other seeds are skipped.
    pub(super) only: &'static [&'static str],
}

const fn bug(name: &'static str, only: &'static [&'static str]) -> PlantedBug {
    PlantedBug { name, only }
}

/// Invented bugs of various kinds.
const SYNTHETIC_BUGS: &[PlantedBug] = &[
    bug("entry-unsynced", &["group", "log", "powercut"]),
    bug("vote-unsynced", &["group", "electorspowercut"]),
    bug("directory-unsynced", &["powercut"]),
    bug("ack-before-quorum", &["group", "log"]),
    bug("old-term-commit", &["group", "log", "leaderelected"]),
    bug("unchecked-read", &["group", "log"]),
    bug("truncate-forgotten", &["group"]),
    bug("offsets-unreplicated", &["group", "register"]),
    bug("queue-offset-reused", &["group", "log"]),
    bug("transactions-unfollowed", &["group", "transaction"]),
    bug("commit-twice", &["transaction"]),
    bug("timer-unnoted", &["group", "timer"]),
    bug("timers-unread", &["group", "timer"]),
    bug("popped-is-done", &["group", "pop"]),
    bug("pops-outlive-topics", &["pop"]),
    bug("pops-share-messages", &["pop"]),
    bug("acks-unlogged", &["group", "receive"]),
    bug("hiding-unlogged", &["group", "receive"]),
    bug("order-goes-on", &["fifo"]),
    bug("order-unlogged", &["group", "fifo"]),
    bug("lease-without-heartbeat", &["push"]),
    bug("lite-two-holders", &["group", "lite"]),
    bug("lite-eviction-ignored", &["group", "lite"]),
    bug("lite-ack-skips", &["lite"]),
    bug("light-expiry-blind", &["group", "lite"]),
    bug("light-offset-reused", &["group", "lite"]),
    bug("deleted-before-upload", &["tiered"]),
    bug("index-one-block-off", &["tiered"]),
];

/// Bugs that the product once had.
const PAST_BUGS: &[PlantedBug] = &[
    bug("damage-cuts-log", &["group", "flippedbit"]),
    bug("unreadable-ends", &["group", "unreadable"]),
    bug("full-disk-ends", &["fulldisk"]),
    bug("classic-tables-unsaved", &["founding"]),
    bug("tables-outlive-log", &["leftbehind"]),
    bug("queue-files-trusted", &["group", "queuefileslost"]),
    bug("snapshot-ahead", &["group", "snapshotfromreplay"]),
    bug("local-limit-decides", &["group", "otherkeys"]),
    bug("deposed-leader-serves", &["group", "leaderalone"]),
    bug("lease-unrenewed", &["group", "firewall"]),
    bug("no-disk-reserve", &["group", "staysfull"]),
    bug("power-cut-reuses-offsets", &["group", "powerloss"]),
    bug("timers-outlive-log", &["group", "powerloss"]),
    bug("offset-outlives-topic", &["group", "cutdeletion"]),
    bug("reset-forgotten", &["single", "reset"]),
    bug("filter-ends-with-connection", &["group", "deployment"]),
    bug("retry-guessed", &["group", "reuse"]),
    bug("retry-ignores-properties", &["reuse"]),
    bug("retry-outlives-first-copy", &["reuse"]),
    bug("unconfirmed-renewed", &["group", "pushfifo"]),
    bug("heartbeat-ignored", &["push"]),
    bug("receive-from-one-name", &["groups", "receive"]),
    bug("half-store-starts", &["single", "unmounted"]),
    bug("replica-deletes-alone", &["group", "neighbour"]),
    bug("incomplete-serves", &["group", "segmentsremoved"]),
    bug("own-clock-trusted", &["group", "wrongclock"]),
    bug("waiting-deleted", &["copies"]),
    bug("moved-half-unknown", &["copies"]),
    bug("read-unverified", &["group", "damagedlogs"]),
    bug("copy-unverified", &["damagedhalf"]),
    bug("rebuild-unverified", &["damagedrebuild"]),
    bug("take-over-trusts-log", &["damagedtakeover"]),
    bug("units-trusted", &["damagedqueues"]),
    bug("damage-taken-for-torn-end", &["group", "damagedend"]),
    bug("repair-serves-nobody", &["group", "damagedlogs"]),
    bug("torn-write-awaits-all", &["liveness", "torn"]),
    bug("popped-never-moves", &["liveness"]),
    bug("silent-voter-is-full", &["liveness"]),
];

/// Bugs that seeds reach too rarely, each with the arguments of `cargo test` for a test that fails with it.
pub(super) const BUGS_WITH_TESTS: &[(&str, &str)] = &[
    ("state-file-gap", "-p disk --test files the_file_itself_is_there_at_every_step"),
    ("cache-trusted", "-p store --test facade what_consumers_saw_after_a_failed_sync"),
    ("proposal-outlives-term", "-p raft-log --lib a_proposal_whose_thread_was_descheduled"),
    ("empty-log-begins-late", "-p raft-log --lib an_empty_log_reserves_no_space"),
    ("copy-refused", "-p raft-log --test cluster a_member_that_has_copied_a_store_responds_again"),
    ("repair-unguided", "-p raft-log --test cluster a_replica_starts_although_its_oldest_entries"),
    ("one-peer-expires", "-p raft-log --lib what_one_peer_has_deleted_by_itself"),
    ("snapshot-copies-damage", "-p raft-log --test cluster a_leader_repairs_the_raw_bytes_of_a_snapshot"),
    ("scrub-starts-over", "-p raft-log --test cluster the_next_process_continues_a_scrub"),
    ("directory-means-group", "-p sim --test clusters an_empty_raft_directory"),
    ("append-twice", "-p sim --test clusters a_follower_does_not_repeat_a_send"),
    ("unanswered-forgotten", "-p sim --test clusters no_message_is_stored_twice"),
    ("election-unasked", "-p sim --test clusters failover::"),
    ("deletion-before-entry", "-p sim --test clusters power_cut_during_its_deletion"),
    ("founder-forgotten", "-p sim --test clusters empty_replicas_that_have_met_the_founder"),
    ("shifts-ignored", "-p broker --test serving the_rehearsal_is_ready_for"),
    ("default-mode-ignored", "-p broker --test serving the_rehearsal_is_ready_for"),
    ("proxy-users-dropped", "-p broker --test serving the_rehearsal_is_ready_for"),
];

/// All planted bugs that seeds must find.
pub(super) fn bugs() -> impl Iterator<Item = &'static PlantedBug> {
    SYNTHETIC_BUGS.iter().chain(PAST_BUGS)
}

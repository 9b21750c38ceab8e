//! Tests of loss epochs, also against a model of one queue that is backed up and restored.

use proptest::prelude::*;

use super::*;

fn verified(consumer: &str) -> LossChange {
    LossChange::Verified { consumer: consumer.to_owned(), topic: "T".to_owned(), queue: 0 }
}

#[test]
fn a_consumer_is_checked_against_the_first_loss_that_it_has_missed() {
    let mut state = LossEpochs::default();
    for number in 1..=5 {
        state.apply(LossChange::Restore { position: number * 100, is_foreign: false });
        state.apply(verified(&format!("c{number}")));
    }
    let missed = |consumer, log_start| state.first_loss_since_verified(Some(consumer), "T", 0, log_start);
    let all = ["new", "c1", "c2", "c3", "c4", "c5"].map(|consumer| missed(consumer, 0));
    assert_eq!(all, [Some(100), Some(100), Some(300), Some(400), Some(500), None]);
    assert_eq!(missed("new", 350), Some(400));
}

#[test]
fn a_power_cut_becomes_a_loss_epoch_when_queues_stop_leaving_offset_gaps() {
    let mut state = LossEpochs::default();
    state.apply(LossChange::PowerCut { position: 70 });
    state.apply(LossChange::GapsEnded);
    assert_eq!((state.power_cut_at, state.first_loss_since_verified(Some("G"), "T", 0, 0)), (0, Some(70)));
}

#[test]
fn a_restore_clears_a_power_cut_beyond_its_log() {
    for (restored_at, left) in [(60, 0), (80, 70)] {
        let mut state = LossEpochs::default();
        state.apply(LossChange::PowerCut { position: 70 });
        state.apply(LossChange::Restore { position: restored_at, is_foreign: false });
        assert_eq!(state.power_cut_at, left);
    }
}

#[test]
fn a_state_without_earlier_losses_is_read() {
    let text = r#"{"power_cut_at":0,"restored_at":9,"verified":{"G":{"T":[0]}},"verified_count":1}"#;
    let state: LossEpochs = serde_json::from_str(text).unwrap();
    assert_eq!(
        ["G", "H"].map(|name| state.first_loss_since_verified(Some(name), "T", 0, 0)),
        [None, Some(9)]
    );
    assert_eq!(serde_json::from_slice::<LossEpochs>(&serde_json::to_vec(&state).unwrap()).unwrap(), state);
}

#[test]
fn only_a_group_without_an_offset_may_not_start_at_an_end_that_it_queried() {
    let classify = |message_model, stored| {
        let claim = ConsumerOffsetClaim { offset: 9, is_commit: false, group: "G", message_model, stored };
        claim.classify(ConnectionHistory::QueriedOffset, || Ok::<_, ()>(3)).unwrap()
    };
    let broadcasting = GroupMessageModel::Broadcasting(Some("c".to_owned()));
    assert_eq!(classify(broadcasting, Some(1)), OffsetProvenance::NewlyVerified(Some("G@c".to_owned())));
    assert_eq!(classify(GroupMessageModel::Unknown, None), OffsetProvenance::NewlyVerified(None));
    assert_eq!(classify(GroupMessageModel::Unknown, Some(1)), OffsetProvenance::NewlyVerified(None));
    assert_eq!(classify(GroupMessageModel::Clustering, None), OffsetProvenance::Lost(3));
}

/// Two groups and two broadcasting clients.
const CONSUMERS: usize = 4;

#[derive(Debug, Clone)]
enum Step {
    Send,
    Pull(usize),
    Commit(usize),
    /// Another member takes the queue.
    Rebalance(usize),
    BackUp,
    Restore(prop::sample::Index),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => Just(Step::Send),
        8 => (0..CONSUMERS).prop_map(Step::Pull),
        3 => (0..2_usize).prop_map(Step::Commit),
        1 => (0..2_usize).prop_map(Step::Rebalance),
        2 => Just(Step::BackUp),
        2 => any::<prop::sample::Index>().prop_map(Step::Restore),
    ]
}

/// What a backup holds. The message at an offset ends at the position `offset + 2`.
#[derive(Debug, Clone, Default)]
struct Broker {
    messages: Vec<usize>,
    stored: [Option<i64>; CONSUMERS],
    epochs: LossEpochs,
}

#[derive(Debug, Clone, Default)]
struct Client {
    offset: i64,
    /// The offset that the client commits. A rewind leaves it unchanged, as in Java's lite pull consumer.
    consumed: i64,
    /// Whether the broker has recorded its connection.
    is_known: bool,
    received: BTreeSet<usize>,
    moves: usize,
}

impl Broker {
    fn provenance(&self, number: usize, client: &Client, is_commit: bool) -> OffsetProvenance {
        let offset = if is_commit { client.consumed } else { client.offset };
        let history = if client.is_known {
            ConnectionHistory::Pulled { next: client.offset }
        } else {
            ConnectionHistory::Empty
        };
        let (group, message_model) = match number {
            0 | 1 => (["G", "H"][number], GroupMessageModel::Clustering),
            _ => ("B", GroupMessageModel::Broadcasting(Some(number.to_string()))),
        };
        let claim =
            ConsumerOffsetClaim { offset, is_commit, group, message_model, stored: self.stored[number] };
        match self.epochs.first_loss_since_verified(claim.owner().as_deref(), "T", 0, 1) {
            Some(position) => claim.classify(history, || i64::try_from(position - 1)).unwrap(),
            None => OffsetProvenance::Trusted,
        }
    }

    /// Returns whether the consumer has moved.
    fn pull(&mut self, number: usize, client: &mut Client) -> bool {
        match self.provenance(number, client, false) {
            OffsetProvenance::Lost(to) => {
                (client.offset, client.moves) = (to, client.moves + 1);
                return true;
            }
            OffsetProvenance::NewlyVerified(owner) => {
                client.is_known = true;
                owner.into_iter().for_each(|owner| self.epochs.apply(verified(&owner)));
            }
            OffsetProvenance::Trusted => {}
        }
        let Some(message) = self.messages.get(usize::try_from(client.offset).unwrap()) else { return false };
        client.received.insert(*message);
        client.offset += 1;
        client.consumed = client.offset;
        true
    }
}

proptest! {
    #[test]
    fn a_consumer_that_keeps_running_gets_every_message_and_is_moved_at_most_once_for_a_restore(
        steps in prop::collection::vec(step(), 0..200),
    ) {
        let (mut broker, mut backups, mut restores) = (Broker::default(), vec![Broker::default()], 0);
        let mut clients: [Client; CONSUMERS] = Default::default();
        for (id, step) in steps.into_iter().enumerate() {
            match step {
                Step::Send => broker.messages.push(id),
                Step::Pull(number) => _ = broker.pull(number, &mut clients[number]),
                Step::Commit(number) => {
                    if !matches!(broker.provenance(number, &clients[number], true), OffsetProvenance::Lost(_)) {
                        broker.stored[number] = Some(clients[number].consumed);
                    }
                }
                Step::Rebalance(number) => {
                    let (client, stored) = (&mut clients[number], broker.stored[number].unwrap_or(0));
                    (client.offset, client.consumed, client.is_known) = (stored, stored, false);
                }
                Step::BackUp => backups.push(broker.clone()),
                Step::Restore(which) => {
                    backups.truncate(which.index(backups.len()) + 1);
                    broker = backups.last().unwrap().clone();
                    broker.epochs.apply(LossChange::Restore { position: broker.messages.len() as u64 + 1, is_foreign: false });
                    clients.iter_mut().for_each(|client| client.is_known = false);
                    restores += 1;
                }
            }
        }
        for (number, client) in clients.iter_mut().enumerate() {
            while broker.pull(number, client) {}
            prop_assert!(broker.messages.iter().all(|message| client.received.contains(message)), "{number} has skipped");
            prop_assert!(client.moves <= restores);
        }
    }
}

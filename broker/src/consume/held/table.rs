//! The table of held requests (long polls that wait for a message). It does no I/O.
//!
//! Invariant: a request appears once in its list and once in the deadline index. It leaves both exactly once, through
//! `take`, `wake`, `wake_each`, `wake_topic`, `take_due`, `take_all` or `discard`.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Instant;

use smallvec::SmallVec;

use crate::clients::SubscriptionFilter;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HeldId(u64);

/// What a request does with a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WakeInterest {
    /// Nothing: it waits for other messages, or its client is gone.
    Ignore,
    /// It reads the message, which stays available to others.
    Read,
    /// It takes the message, so later requests need not be woken.
    Take,
}

#[derive(Debug)]
struct HeldEntry<T> {
    id: HeldId,
    deadline: Instant,
    request: T,
}

/// The requests of one key, grouped by filter so that each filter is evaluated once per message. Each filter has at
/// least one request, oldest first.
type RequestList<T> = BTreeMap<Arc<SubscriptionFilter>, Vec<HeldEntry<T>>>;
type RequestLists<K, T> = HashMap<K, RequestList<T>>;
type Deadlines<K> = BTreeMap<(Instant, HeldId), (Box<str>, K)>;

/// Requests by topic and key: the queue id for pulls, the consumer group for pops.
#[derive(Debug)]
pub(crate) struct HeldTable<K, T> {
    topics: HashMap<Box<str>, RequestLists<K, T>>,
    deadlines: Deadlines<K>,
    next_id: u64,
    limit: usize,
}

impl<K: Clone + Eq + Hash, T> HeldTable<K, T> {
    pub(crate) fn new(limit: usize) -> Self {
        Self { topics: HashMap::new(), deadlines: BTreeMap::new(), next_id: 0, limit }
    }

    pub(crate) fn len(&self) -> usize {
        self.deadlines.len()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first_key_value().map(|((deadline, _), _)| *deadline)
    }

    /// The number of requests with this key for which `matches` is true.
    pub(crate) fn count<Q>(&self, topic: &str, key: &Q, matches: impl Fn(&T) -> bool) -> usize
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let list = self.topics.get(topic).and_then(|lists| lists.get(key));
        list.map_or(0, |list| list.values().flatten().filter(|entry| matches(&entry.request)).count())
    }

    /// Holds a request until `deadline`. Returns it as the error if the table is full.
    pub(crate) fn hold(
        &mut self,
        topic: &str,
        key: K,
        filter: Arc<SubscriptionFilter>,
        deadline: Instant,
        request: T,
    ) -> Result<HeldId, T> {
        if self.len() >= self.limit {
            return Err(request);
        }
        let id = HeldId(self.next_id);
        self.next_id += 1;
        self.deadlines.insert((deadline, id), (topic.into(), key.clone()));
        let lists = match self.topics.get_mut(topic) {
            Some(lists) => lists,
            None => self.topics.entry(topic.into()).or_default(),
        };
        // Requests are large, and many have a filter of their own.
        let entries = lists.entry(key).or_default().entry(filter).or_insert_with(|| Vec::with_capacity(1));
        debug_assert!(entries.last().is_none_or(|last| last.id < id), "a list is sorted by id");
        entries.push(HeldEntry { id, deadline, request });
        Ok(id)
    }

    /// Removes a request, if it is still held: a message may have arrived between its last read and `hold`.
    pub(crate) fn take<Q>(&mut self, topic: &str, key: &Q, id: HeldId) -> Option<T>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let list = self.topics.get_mut(topic)?.get_mut(key)?;
        let entry = list.values_mut().find_map(|entries| {
            let at = entries.binary_search_by_key(&id, |entry| entry.id).ok()?;
            Some(entries.remove(at))
        })?;
        list.retain(|_, entries| !entries.is_empty());
        debug_assert!(self.deadlines.contains_key(&(entry.deadline, id)), "a held request has a deadline");
        self.deadlines.remove(&(entry.deadline, entry.id));
        self.remove_if_empty(topic, key);
        Some(entry.request)
    }

    /// Takes this key's interested requests, up to and including the first with [`WakeInterest::Take`]. `selects` says
    /// whether a filter matches the message, and is called once per distinct filter.
    pub(crate) fn wake<Q>(
        &mut self,
        topic: &str,
        key: &Q,
        selects: impl Fn(&SubscriptionFilter) -> bool,
        interest: impl Fn(&T) -> WakeInterest,
        woken: &mut Vec<T>,
    ) where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let Some(list) = self.topics.get_mut(topic).and_then(|lists| lists.get_mut(key)) else { return };
        wake_list(list, |filter| selects(filter), &interest, &mut self.deadlines, woken);
        if list.is_empty() {
            self.remove_if_empty(topic, key);
        }
    }

    /// Like [`Self::wake`], for every key of a topic.
    pub(crate) fn wake_each(
        &mut self,
        topic: &str,
        selects: impl Fn(&SubscriptionFilter) -> bool,
        interest: impl Fn(&T) -> WakeInterest,
        woken: &mut Vec<T>,
    ) {
        let Some(lists) = self.topics.get_mut(topic) else { return };
        let has_many_keys = lists.len() > 1;
        let mut results = BTreeMap::new();
        let mut selects_once = |filter: &Arc<SubscriptionFilter>| {
            // Comparing tags costs less than looking up the result.
            if has_many_keys && filter.needs_whole_message() {
                *results.entry(Arc::clone(filter)).or_insert_with(|| selects(filter))
            } else {
                selects(filter)
            }
        };
        lists.retain(|_, list| {
            wake_list(list, &mut selects_once, &interest, &mut self.deadlines, woken);
            !list.is_empty()
        });
        if lists.is_empty() {
            self.topics.remove(topic);
        }
    }

    /// Takes all requests of a topic.
    pub(crate) fn wake_topic(&mut self, topic: &str, woken: &mut Vec<T>) {
        for entry in
            self.topics.remove(topic).into_iter().flat_map(HashMap::into_values).flat_map(oldest_first)
        {
            self.deadlines.remove(&(entry.deadline, entry.id));
            woken.push(entry.request);
        }
    }

    /// Takes the requests whose deadline has passed, the longest overdue first. Many requests of one list expire together, so each
    /// list is scanned once and not once for each request.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<T> {
        let len_before = self.len();
        let mut lists = HashSet::new();
        while let Some(first) = self.deadlines.first_entry().filter(|first| first.key().0 <= now) {
            lists.insert(first.remove());
        }
        let mut due = Vec::new();
        for (topic, key) in lists {
            let Some(list) = self.topics.get_mut(&topic).and_then(|lists| lists.get_mut(&key)) else {
                continue;
            };
            due.extend(extract(list, |entry| count_visit(entry).deadline <= now));
            self.remove_if_empty(&topic, &key);
        }
        debug_assert_eq!(due.len(), len_before - self.len(), "a request leaves its list with its deadline");
        due.sort_unstable_by_key(|entry| (entry.deadline, entry.id));
        due.into_iter().map(|entry| entry.request).collect()
    }

    pub(crate) fn take_all(&mut self) -> Vec<T> {
        self.deadlines.clear();
        let lists = self.topics.drain().flat_map(|(_, lists)| lists.into_values());
        lists.flat_map(oldest_first).map(|entry| entry.request).collect()
    }

    /// Drops the requests for which `should_discard` is true, such as those of closed connections.
    pub(crate) fn discard(&mut self, should_discard: impl Fn(&T) -> bool) {
        let deadlines = &mut self.deadlines;
        self.topics.retain(|_, lists| {
            lists.retain(|_, list| {
                for entry in extract(list, |entry| should_discard(&entry.request)) {
                    deadlines.remove(&(entry.deadline, entry.id));
                }
                !list.is_empty()
            });
            !lists.is_empty()
        });
    }

    fn remove_if_empty<Q>(&mut self, topic: &str, key: &Q)
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let Some(lists) = self.topics.get_mut(topic) else { return };
        if lists.get(key).is_some_and(RequestList::is_empty) {
            lists.remove(key);
        }
        if lists.is_empty() {
            self.topics.remove(topic);
        }
    }
}

fn wake_list<K, T>(
    list: &mut RequestList<T>,
    mut selects: impl FnMut(&Arc<SubscriptionFilter>) -> bool,
    interest: &impl Fn(&T) -> WakeInterest,
    deadlines: &mut Deadlines<K>,
    woken: &mut Vec<T>,
) {
    let selected: SmallVec<&mut Vec<HeldEntry<T>>, 4> =
        list.iter_mut().filter_map(|(filter, entries)| selects(filter).then_some(entries)).collect();
    if selected.is_empty() {
        return;
    }
    let takers = selected
        .iter()
        .filter_map(|entries| entries.iter().find(|entry| interest(&entry.request) == WakeInterest::Take));
    let taker = takers.map(|entry| entry.id).min();
    for entries in selected {
        let end = entries.partition_point(|entry| taker.is_none_or(|taker| entry.id <= taker));
        // The taker is woken even if its client has just left, because no later request is.
        let is_woken = |entry: &mut HeldEntry<T>| {
            Some(entry.id) == taker || interest(&entry.request) != WakeInterest::Ignore
        };
        for entry in entries.extract_if(..end, is_woken) {
            deadlines.remove(&(entry.deadline, entry.id));
            woken.push(entry.request);
        }
    }
    list.retain(|_, entries| !entries.is_empty());
}

fn extract<T>(list: &mut RequestList<T>, should_take: impl Fn(&HeldEntry<T>) -> bool) -> Vec<HeldEntry<T>> {
    let mut taken = Vec::new();
    list.retain(|_, entries| {
        taken.extend(entries.extract_if(.., |entry| should_take(entry)));
        !entries.is_empty()
    });
    taken
}

/// All requests of a list, the longest waiting first.
fn oldest_first<T>(list: RequestList<T>) -> Vec<HeldEntry<T>> {
    let mut entries: Vec<_> = list.into_values().flatten().collect();
    entries.sort_unstable_by_key(|entry| entry.id);
    entries
}

/// Counts the visited entries for the tests.
fn count_visit<T>(entry: &HeldEntry<T>) -> &HeldEntry<T> {
    #[cfg(test)]
    tests::VISITED.set(tests::VISITED.get() + 1);
    entry
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;

    thread_local! {
        /// The number of requests that were visited to find the ones to take.
        pub(super) static VISITED: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn a_message_wakes_those_who_read_it_and_the_first_of_each_list_that_takes_it() {
        let now = Instant::now();
        let mut held = HeldTable::new(9);
        for (group, interest) in [
            ("G", (WakeInterest::Ignore, 1)),
            ("G", (WakeInterest::Read, 2)),
            ("G", (WakeInterest::Take, 3)),
            ("G", (WakeInterest::Take, 4)),
            ("H", (WakeInterest::Take, 5)),
        ] {
            held.hold("T", group.to_owned(), Arc::new(SubscriptionFilter::All), now, interest).unwrap();
        }
        let mut woken = Vec::new();
        held.wake_each("T", |_| true, |(interest, _)| *interest, &mut woken);
        woken.sort_unstable_by_key(|(_, number)| *number);
        assert_eq!(woken, [(WakeInterest::Read, 2), (WakeInterest::Take, 3), (WakeInterest::Take, 5)]);
        assert_eq!(held.count("T", "G", |_| true), 2);
        woken.clear();
        held.wake("T", "G", |_| true, |(interest, _)| *interest, &mut woken);
        held.wake("T", "G", |_| true, |(interest, _)| *interest, &mut woken);
        assert_eq!(woken, [(WakeInterest::Take, 4)]);
        assert_eq!(held.take_all(), [(WakeInterest::Ignore, 1)]);
    }

    fn sql(amount: usize) -> Arc<SubscriptionFilter> {
        Arc::new(SubscriptionFilter::parse("SQL92", &format!("amount > {amount}")).unwrap())
    }

    #[test]
    fn a_refused_message_costs_one_evaluation_for_each_distinct_filter_and_visits_no_request() {
        let mut held = HeldTable::new(500);
        for number in 0..500 {
            held.hold("T", number % 5, sql(number % 2), Instant::now(), number).unwrap();
        }
        let evaluations = Cell::new(0);
        let refuses = |_: &SubscriptionFilter| {
            evaluations.set(evaluations.get() + 1);
            false
        };
        held.wake_each("T", refuses, |number| panic!("{number} is visited"), &mut Vec::new());
        assert_eq!(evaluations.take(), 2);
        held.wake("T", &0, refuses, |number| panic!("{number} is visited"), &mut Vec::new());
        assert_eq!((evaluations.take(), held.len()), (2, 500));
    }

    #[test]
    fn the_longest_waiting_request_whose_filter_selects_a_message_takes_it() {
        let mut held = HeldTable::new(9);
        for (number, amount) in [9, 2, 1, 2, 1].into_iter().enumerate() {
            held.hold("T", 0, sql(amount), Instant::now(), number).unwrap();
        }
        for taker in 1..5 {
            let mut woken = Vec::new();
            held.wake_each("T", |filter| *filter != *sql(9), |_| WakeInterest::Take, &mut woken);
            assert_eq!(woken, [taker]);
        }
        assert_eq!(held.topics["T"][&0].len(), 1, "a filter leaves with its last request");
    }

    #[test]
    fn each_request_leaves_once_and_leaves_nothing_behind() {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let mut held = HeldTable::new(4);
        let first = held.hold("T", 0, Arc::new(SubscriptionFilter::All), at(9), 1).unwrap();
        held.hold("T", 0, Arc::new(SubscriptionFilter::All), at(2), 2).unwrap();
        held.hold("T", 1, Arc::new(SubscriptionFilter::All), at(1), 3).unwrap();
        held.hold("U", 0, Arc::new(SubscriptionFilter::All), at(9), 4).unwrap();
        assert_eq!(held.hold("T", 0, Arc::new(SubscriptionFilter::All), now, 5), Err(5));
        assert_eq!(
            (held.take_due(now), held.take_due(at(3)), held.take_due(at(3))),
            (vec![], vec![3, 2], vec![])
        );
        assert_eq!((held.take("T", &0, first), held.take("T", &0, first)), (Some(1), None));
        held.hold("T", 0, Arc::new(SubscriptionFilter::All), now, 6).unwrap();
        held.hold("T", 1, Arc::new(SubscriptionFilter::All), now, 7).unwrap();
        held.discard(|request| *request == 6);
        let mut woken = Vec::new();
        held.wake_topic("T", &mut woken);
        held.wake("U", &0, |_| true, |_| WakeInterest::Read, &mut woken);
        assert_eq!((woken, held.len()), (vec![7, 4], 0));
        assert!(held.topics.is_empty() && held.deadlines.is_empty());
    }

    #[test]
    fn requests_of_one_list_that_expire_together_are_each_visited_once() {
        let now = Instant::now();
        let mut held = HeldTable::new(1000);
        for back in 0..1000 {
            held.hold("T", 0, Arc::new(SubscriptionFilter::All), now - Duration::from_millis(back), back)
                .unwrap();
        }
        let before = VISITED.get();
        assert_eq!((held.take_due(now).len(), VISITED.get() - before), (1000, 1000));
        assert!(held.len() == 0 && held.topics.is_empty());
    }
}

//! The requests that wait, as a pure table. Time is an argument.
//!
//! Always true: a request is once in its list and once in the deadline index. It leaves both through one of `take`, `wake`,
//! `wake_each`, `wake_topic`, `take_due`, `take_all` or `discard`, and only once.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;
use std::time::Instant;

/// Identifies one request while it waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HeldId(u64);

/// What a request does with a new message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    /// Nothing: it waits for other messages, or its client is gone.
    Nothing,
    /// It reads the message, which stays available to others.
    Look,
    /// It takes the message, so no request behind it has to be woken.
    Take,
}

#[derive(Debug)]
struct Entry<T> {
    id: HeldId,
    until: Instant,
    request: T,
}

type Lists<K, T> = HashMap<K, Vec<Entry<T>>>;
type Deadlines<K> = BTreeMap<(Instant, HeldId), (Box<str>, K)>;

/// Requests by topic and by a key within it. Those with the same key are a list, the longest waiting first.
#[derive(Debug)]
pub(crate) struct HeldTable<K, T> {
    topics: HashMap<Box<str>, Lists<K, T>>,
    deadlines: Deadlines<K>,
    next_id: u64,
    limit: usize,
}

impl<K: Clone + Eq + Hash, T> HeldTable<K, T> {
    /// An empty table that holds at most `limit` requests.
    pub(crate) fn new(limit: usize) -> Self {
        Self { topics: HashMap::new(), deadlines: BTreeMap::new(), next_id: 0, limit }
    }

    /// The number of waiting requests.
    pub(crate) fn len(&self) -> usize {
        self.deadlines.len()
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first_key_value().map(|((until, _), _)| *until)
    }

    /// The number of requests with this key for which `matches` is true.
    pub(crate) fn count<Q>(&self, topic: &str, key: &Q, matches: impl Fn(&T) -> bool) -> usize
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let list = self.topics.get(topic).and_then(|lists| lists.get(key));
        list.map_or(0, |list| list.iter().filter(|entry| matches(&entry.request)).count())
    }

    /// Holds a request until this time. At the limit the request is returned.
    pub(crate) fn hold(&mut self, topic: &str, key: K, until: Instant, request: T) -> Result<HeldId, T> {
        if self.len() >= self.limit {
            return Err(request);
        }
        let id = HeldId(self.next_id);
        self.next_id += 1;
        self.deadlines.insert((until, id), (topic.into(), key.clone()));
        let entry = Entry { id, until, request };
        match self.topics.get_mut(topic) {
            Some(lists) => lists.entry(key).or_default().push(entry),
            None => drop(self.topics.insert(topic.into(), HashMap::from([(key, vec![entry])]))),
        }
        Ok(id)
    }

    /// Takes one request back, if it still waits: something may have happened between its last look and `hold`.
    pub(crate) fn take<Q>(&mut self, topic: &str, key: &Q, id: HeldId) -> Option<T>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let list = self.topics.get_mut(topic)?.get_mut(key)?;
        // It was held last.
        let entry = list.remove(list.iter().rposition(|entry| looked_at(entry).id == id)?);
        self.deadlines.remove(&(entry.until, entry.id));
        self.forget_empty(topic, key);
        Some(entry.request)
    }

    /// Takes the requests with this key that read a message, up to and with the first one that takes it.
    pub(crate) fn wake<Q>(&mut self, topic: &str, key: &Q, wish: impl Fn(&T) -> Wish, woken: &mut Vec<T>)
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let Some(list) = self.topics.get_mut(topic).and_then(|lists| lists.get_mut(key)) else { return };
        choose(list, &wish, &mut self.deadlines, woken);
        if list.is_empty() {
            self.forget_empty(topic, key);
        }
    }

    /// Does the same for each key of a topic.
    pub(crate) fn wake_each(&mut self, topic: &str, wish: impl Fn(&T) -> Wish, woken: &mut Vec<T>) {
        let Some(lists) = self.topics.get_mut(topic) else { return };
        lists.retain(|_, list| {
            choose(list, &wish, &mut self.deadlines, woken);
            !list.is_empty()
        });
        if lists.is_empty() {
            self.topics.remove(topic);
        }
    }

    /// Takes all requests of a topic.
    pub(crate) fn wake_topic(&mut self, topic: &str, woken: &mut Vec<T>) {
        for entry in self.topics.remove(topic).into_iter().flat_map(HashMap::into_values).flatten() {
            self.deadlines.remove(&(entry.until, entry.id));
            woken.push(entry.request);
        }
    }

    /// Takes the requests whose deadline has passed, the longest overdue first. Many requests of one list expire together, so each
    /// list is scanned once and not once for each request.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<T> {
        let mut lists = HashSet::new();
        while let Some(first) = self.deadlines.first_entry().filter(|first| first.key().0 <= now) {
            lists.insert(first.remove());
        }
        let mut due = Vec::new();
        for (topic, key) in lists {
            let Some(list) = self.topics.get_mut(&topic).and_then(|lists| lists.get_mut(&key)) else {
                continue;
            };
            due.extend(list.extract_if(.., |entry| looked_at(entry).until <= now));
            self.forget_empty(&topic, &key);
        }
        due.sort_unstable_by_key(|entry| (entry.until, entry.id));
        due.into_iter().map(|entry| entry.request).collect()
    }

    /// Takes all requests.
    pub(crate) fn take_all(&mut self) -> Vec<T> {
        self.deadlines.clear();
        let lists = self.topics.drain().flat_map(|(_, lists)| lists.into_values());
        lists.flatten().map(|entry| entry.request).collect()
    }

    /// Drops the requests for which `is_gone` is true, such as those of closed connections.
    pub(crate) fn discard(&mut self, is_gone: impl Fn(&T) -> bool) {
        let deadlines = &mut self.deadlines;
        self.topics.retain(|_, lists| {
            lists.retain(|_, list| {
                for entry in list.extract_if(.., |entry| is_gone(&entry.request)) {
                    deadlines.remove(&(entry.until, entry.id));
                }
                !list.is_empty()
            });
            !lists.is_empty()
        });
    }

    /// Removes a list, and its topic, when it is empty.
    fn forget_empty<Q>(&mut self, topic: &str, key: &Q)
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let Some(lists) = self.topics.get_mut(topic) else { return };
        if lists.get(key).is_some_and(Vec::is_empty) {
            lists.remove(key);
        }
        if lists.is_empty() {
            self.topics.remove(topic);
        }
    }
}

fn choose<K, T>(
    list: &mut Vec<Entry<T>>,
    wish: &impl Fn(&T) -> Wish,
    deadlines: &mut Deadlines<K>,
    woken: &mut Vec<T>,
) {
    let mut is_taken = false;
    let chosen = list.extract_if(.., |entry| {
        let wish = if is_taken { Wish::Nothing } else { wish(&entry.request) };
        is_taken |= wish == Wish::Take;
        wish != Wish::Nothing
    });
    for entry in chosen {
        deadlines.remove(&(entry.until, entry.id));
        woken.push(entry.request);
    }
}

/// Counts the visited entries for the tests.
fn looked_at<T>(entry: &Entry<T>) -> &Entry<T> {
    #[cfg(test)]
    tests::LOOKED.set(tests::LOOKED.get() + 1);
    entry
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;

    thread_local! {
        /// The number of requests that were visited to find the ones to take.
        pub(super) static LOOKED: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn a_message_wakes_those_who_read_it_and_the_first_of_each_list_that_takes_it() {
        let now = Instant::now();
        let mut held = HeldTable::new(9);
        for (group, wish) in [
            ("G", (Wish::Nothing, 1)),
            ("G", (Wish::Look, 2)),
            ("G", (Wish::Take, 3)),
            ("G", (Wish::Take, 4)),
            ("H", (Wish::Take, 5)),
        ] {
            held.hold("T", group.to_owned(), now, wish).unwrap();
        }
        let mut woken = Vec::new();
        held.wake_each("T", |(wish, _)| *wish, &mut woken);
        woken.sort_unstable_by_key(|(_, number)| *number);
        assert_eq!(woken, [(Wish::Look, 2), (Wish::Take, 3), (Wish::Take, 5)]);
        assert_eq!(held.count("T", "G", |_| true), 2);
        woken.clear();
        held.wake("T", "G", |(wish, _)| *wish, &mut woken);
        held.wake("T", "G", |(wish, _)| *wish, &mut woken);
        assert_eq!(woken, [(Wish::Take, 4)]);
        assert_eq!(held.take_all(), [(Wish::Nothing, 1)]);
    }

    #[test]
    fn each_request_leaves_once_and_leaves_nothing_behind() {
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let mut held = HeldTable::new(4);
        let first = held.hold("T", 0, at(9), 1).unwrap();
        held.hold("T", 0, at(2), 2).unwrap();
        held.hold("T", 1, at(1), 3).unwrap();
        held.hold("U", 0, at(9), 4).unwrap();
        assert_eq!(held.hold("T", 0, now, 5), Err(5));
        assert_eq!(
            (held.take_due(now), held.take_due(at(3)), held.take_due(at(3))),
            (vec![], vec![3, 2], vec![])
        );
        assert_eq!((held.take("T", &0, first), held.take("T", &0, first)), (Some(1), None));
        held.hold("T", 0, now, 6).unwrap();
        held.hold("T", 1, now, 7).unwrap();
        held.discard(|request| *request == 6);
        let mut woken = Vec::new();
        held.wake_topic("T", &mut woken);
        held.wake("U", &0, |_| Wish::Look, &mut woken);
        assert_eq!((woken, held.len()), (vec![7, 4], 0));
        assert!(held.topics.is_empty() && held.deadlines.is_empty());
    }

    #[test]
    fn requests_of_one_list_that_expire_together_are_each_looked_at_once() {
        let now = Instant::now();
        let mut held = HeldTable::new(1000);
        for back in 0..1000 {
            held.hold("T", 0, now - Duration::from_millis(back), back).unwrap();
        }
        let before = LOOKED.get();
        assert_eq!((held.take_due(now).len(), LOOKED.get() - before), (1000, 1000));
        assert!(held.len() == 0 && held.topics.is_empty());
    }
}

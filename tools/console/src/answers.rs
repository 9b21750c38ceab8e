//! The last answers of each broker, which pages show while the broker is late.
//!
//! Always true: a missing answer changes no value. The broker's last answer stays, with its time, until it is too old.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin::AdminError;
use admin::overlap::ask_all;
use parking_lot::Mutex;
use protocol::body::{
    ConsumeStats, ConsumerConnection, GroupList, ProducerTableInfo, TopicRouteData, TopicStatsTable,
};
use serde::Serialize;
use tokio::time::Instant;

use crate::pages::BrokerSettings;
use crate::refusal::{cause, explained};
use crate::watch::now_ms;

/// How long a page waits for a broker whose last answer is known.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);
/// The age at which the last answer of a broker that does not respond is too old to be shown. An election takes less.
pub(crate) const AGE_MAX_MS: i64 = 30_000;
/// Queues, groups, members or keys in the answers of one kind that are remembered: about 20 MiB.
const WEIGHT_MAX: usize = 100_000;

/// Whether the server did not answer or cannot answer now, so that its last answer may still hold. Every other refusal is an answer.
pub(crate) fn is_silence(error: &AdminError) -> bool {
    error.is_silence()
}

/// The brokers whose part of a page is old or missing.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Late(BTreeMap<String, Gap>);

/// What a page lacks of one broker. Of two gaps the page shows the lesser in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(untagged)]
enum Gap {
    /// The broker refused a request, for this reason.
    Refused(String),
    /// The topic cannot be read at this broker. It is `null` in JSON.
    Unreadable,
    /// The broker did not answer. The time is that of the answer that is shown; 0 if there is none.
    Since(i64),
}

impl Late {
    /// Brokers of which a page has no data.
    pub fn missing<'a>(brokers: impl IntoIterator<Item = &'a String>) -> Self {
        Self(brokers.into_iter().map(|broker| (broker.clone(), Gap::Since(0))).collect())
    }

    /// Notes that the statistics of a broker are from the time `since`.
    pub fn note(&mut self, broker: &str, since: i64) {
        self.add(broker, Gap::Since(since));
    }

    /// Notes that a broker refused a request.
    pub fn refuse(&mut self, broker: &str, error: &AdminError) {
        self.add(broker, Gap::Refused(explained(error)));
    }

    /// Records that the page's topic has no readable queue at a broker.
    pub fn note_unreadable(&mut self, broker: &str) {
        self.add(broker, Gap::Unreadable);
    }

    /// Whether all data of a broker are missing.
    pub fn is_incomplete(&self) -> bool {
        self.0.values().any(|gap| *gap <= Gap::Since(0))
    }

    /// The brokers that did not respond.
    pub fn unresponsive(&self) -> Vec<String> {
        self.0
            .iter()
            .filter(|(_, gap)| matches!(gap, Gap::Since(_)))
            .map(|(broker, _)| broker.clone())
            .collect()
    }

    /// Whether the page has an earlier response of a broker in place of a current one.
    pub fn has_old_data(&self, broker: &str) -> bool {
        self.0.get(broker).is_some_and(|gap| *gap > Gap::Since(0))
    }

    /// Whether the part of a broker is old or missing.
    pub fn has(&self, broker: &str) -> bool {
        self.0.contains_key(broker)
    }

    /// Adds what another part of the page noted.
    pub fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|(broker, gap)| self.add(broker, gap.clone()));
    }

    fn add(&mut self, broker: &str, gap: Gap) {
        if self.0.get(broker).is_none_or(|known| gap < *known) {
            self.0.insert(broker.to_owned(), gap);
        }
    }
}

/// The last answers of every broker.
#[derive(Debug, Default)]
pub(crate) struct LastAnswers {
    pub topics: Last<TopicStatsTable>,
    pub consumers: Last<GroupList>,
    pub groups: Last<ConsumeStats>,
    pub members: Last<ConsumerConnection>,
    pub producers: Last<ProducerTableInfo>,
    pub configurations: Last<BrokerSettings>,
    /// Routes, from any name server.
    pub routes: Last<TopicRouteData>,
}

/// The limits on what is remembered of one kind of answer.
pub(crate) trait Weigh {
    /// The age up to which it stands in for a missing answer.
    const AGE_MAX_MS: i64 = AGE_MAX_MS;

    /// Queues, groups, members or keys in it.
    fn weight(&self) -> usize;
}

impl Weigh for TopicStatsTable {
    fn weight(&self) -> usize {
        self.offset_table.len()
    }
}

impl Weigh for GroupList {
    fn weight(&self) -> usize {
        self.group_list.len()
    }
}

impl Weigh for ConsumeStats {
    fn weight(&self) -> usize {
        self.offset_table.len()
    }
}

impl Weigh for ConsumerConnection {
    fn weight(&self) -> usize {
        self.connection_set.len() + self.subscription_table.len()
    }
}

impl Weigh for ProducerTableInfo {
    fn weight(&self) -> usize {
        self.data.values().map(Vec::len).sum()
    }
}

impl Weigh for TopicRouteData {
    /// A route only says whom to ask, and no page shows it.
    const AGE_MAX_MS: i64 = i64::MAX;

    fn weight(&self) -> usize {
        self.queue_datas.len() + self.broker_datas.len()
    }
}

impl Weigh for BrokerSettings {
    fn weight(&self) -> usize {
        self.values.iter().count()
    }
}

/// Answers of one kind, by broker and by the topic or group that they are about.
#[derive(Debug)]
pub(crate) struct Last<T>(Mutex<Kept<T>>);

#[derive(Debug)]
struct Kept<T> {
    answers: BTreeMap<(String, String), (i64, Arc<T>)>,
    weight: usize,
    /// When a broker last did not answer: a page with many requests waits for it only once.
    silent: BTreeMap<String, Instant>,
}

impl<T> Default for Last<T> {
    fn default() -> Self {
        Self(Mutex::new(Kept { answers: BTreeMap::new(), weight: 0, silent: BTreeMap::new() }))
    }
}

impl<T: Weigh> Last<T> {
    /// Calls [`Self::ask`] for several brokers at once, and leaves out those for which it fails.
    pub async fn ask_each(
        &self,
        about: &str,
        asked: Vec<(String, Option<impl Future<Output = Result<T, AdminError>>>)>,
        late: &mut Late,
    ) -> Vec<(String, Arc<T>)> {
        let answers = ask_all(asked, |(broker, asked)| async move {
            let mut late = Late::default();
            (self.ask(&broker, about, asked, &mut late).await, broker, late)
        });
        let mut found = Vec::new();
        for (answer, broker, gaps) in answers.await {
            late.extend(&gaps);
            found.extend(answer.map(|answer| (broker, answer)));
        }
        found
    }

    /// The result of `asked`, or the broker's last answer if it does not answer. It fails when the broker refuses, or has not answered for long.
    /// `asked` is `None` for a broker whose address no name server lists.
    pub async fn ask(
        &self,
        broker: &str,
        about: &str,
        asked: Option<impl Future<Output = Result<T, AdminError>>>,
        late: &mut Late,
    ) -> Result<Arc<T>, AdminError> {
        let key = (broker.to_owned(), about.to_owned());
        let known = self.0.lock().answers.get(&key).cloned();
        let is_silent = self.0.lock().silent.get(broker).is_some_and(|since| since.elapsed() < PATIENCE);
        let answer = match asked {
            None => None,
            Some(_) if known.is_some() && is_silent => None,
            Some(asked) if known.is_some() => tokio::time::timeout(PATIENCE, asked).await.ok(),
            Some(asked) => Some(asked.await),
        };
        let has_answered = answer
            .as_ref()
            .is_some_and(|answer| answer.as_ref().err().is_none_or(|error| !is_silence(error)));
        if has_answered {
            self.0.lock().silent.remove(broker);
        } else if !is_silent {
            self.0.lock().silent.insert(broker.to_owned(), Instant::now());
        }
        match (answer, known.filter(|(since, _)| now_ms() - since <= T::AGE_MAX_MS)) {
            (Some(Ok(answer)), _) => {
                let answer = Arc::new(answer);
                self.0.lock().put(key, Arc::clone(&answer));
                Ok(answer)
            }
            (Some(Err(error)), _) if !is_silence(&error) => {
                self.0.lock().remove(&key);
                // Other refusals say that the broker has no such topic, group or member.
                if cause(&error).is_some() {
                    late.refuse(broker, &error);
                }
                Err(error)
            }
            (_, Some((since, answer))) => {
                late.note(broker, since);
                Ok(answer)
            }
            (answer, None) => {
                late.note(broker, 0);
                let unknown = || AdminError::BrokerUnknown { broker: broker.to_owned() };
                Err(answer.and_then(Result::err).unwrap_or_else(unknown))
            }
        }
    }
}

impl<T: Weigh> Kept<T> {
    fn put(&mut self, key: (String, String), answer: Arc<T>) {
        self.remove(&key);
        self.weight += 1 + answer.weight();
        self.answers.insert(key, (now_ms(), answer));
        while self.weight > WEIGHT_MAX && self.answers.len() > 1 {
            let oldest = self.answers.iter().min_by_key(|(_, (at, _))| *at).map(|(key, _)| key.clone());
            oldest.iter().for_each(|key| self.remove(key));
        }
    }

    fn remove(&mut self, key: &(String, String)) {
        if let Some((_, answer)) = self.answers.remove(key) {
            self.weight -= 1 + answer.weight();
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::ResponseCode;

    use protocol::body::{MessageQueue, TopicOffset};

    use super::*;

    fn stats(queues: i32) -> TopicStatsTable {
        let queue = |id| (MessageQueue::new("T", "b", id), TopicOffset::default());
        TopicStatsTable { offset_table: (0..queues).map(queue).collect(), ..TopicStatsTable::default() }
    }

    fn refused(code: ResponseCode) -> AdminError {
        AdminError::Refused { peer: "b".to_owned(), code: code.number(), remark: String::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_leaves_the_last_one_and_says_how_old_it_is() {
        let last = Last::<TopicStatsTable>::default();
        let mut late = Late::default();
        let first = last.ask("b", "T", Some(async { Ok(stats(4)) }), &mut late).await.unwrap();
        assert_eq!((first.offset_table.len(), &late), (4, &Late::default()));
        let never = Some(std::future::pending());
        assert_eq!(*last.ask("b", "T", never, &mut late).await.unwrap(), *first);
        assert!(late.0["b"] > Gap::Since(0));
        let busy = Some(async { Err(refused(ResponseCode::SystemBusy)) });
        assert_eq!(*last.ask("b", "T", busy, &mut late).await.unwrap(), *first);
        let moving = None::<std::future::Ready<_>>;
        assert_eq!(*last.ask("b", "T", moving, &mut late).await.unwrap(), *first);
        tokio::time::advance(PATIENCE).await;
        let deleted = Some(async { Err(refused(ResponseCode::TopicNotExist)) });
        assert!(last.ask("b", "T", deleted, &mut late).await.is_err(), "that is an answer");
        let nothing = None::<std::future::Ready<_>>;
        assert!(last.ask("b", "T", nothing, &mut late).await.is_err());
        assert_eq!(late.0["b"], Gap::Since(0));
    }

    #[tokio::test]
    async fn a_page_asks_its_brokers_at_once_and_notes_the_missing_ones() {
        let (last, mut late) = (Last::<TopicStatsTable>::default(), Late::default());
        let both_asked = &tokio::sync::Barrier::new(2);
        let asked = |queues| async move {
            both_asked.wait().await;
            Ok(stats(queues))
        };
        let [a, b, c] = ["a", "b", "c"].map(str::to_owned);
        let brokers = vec![(a.clone(), Some(asked(1))), (b.clone(), None), (c.clone(), Some(asked(3)))];
        let found = last.ask_each("T", brokers, &mut late).await;
        assert_eq!(found, [(a, stats(1).into()), (c, stats(3).into())]);
        assert_eq!(late, Late::missing([&b]));
    }

    #[tokio::test]
    async fn an_answer_that_is_too_old_is_missing() {
        let (last, mut late) = (Last::<TopicStatsTable>::default(), Late::default());
        last.ask("b", "T", Some(async { Ok(stats(4)) }), &mut late).await.unwrap();
        last.0.lock().answers.values_mut().for_each(|(at, _)| *at -= AGE_MAX_MS + 1);
        assert!(last.ask("b", "T", None::<std::future::Ready<_>>, &mut late).await.is_err());
        assert!(late.is_incomplete());
    }

    #[tokio::test]
    async fn a_page_learns_of_refused_credentials() {
        let (last, mut late) = (Last::<TopicStatsTable>::default(), Late::default());
        let (code, remark) = (ResponseCode::NoPermission.number(), auth::AuthError::NoUser.to_string());
        let refusal = Some(async { Err(AdminError::Refused { peer: "b".to_owned(), code, remark }) });
        assert!(last.ask("b", "T", refusal, &mut late).await.is_err());
        late.note("b", 7);
        assert!(serde_json::to_string(&late).unwrap().starts_with(r#"{"b":"Missing credentials"#));
    }

    #[tokio::test]
    async fn what_is_remembered_has_a_limit() {
        let (last, mut late) = (Last::default(), Late::default());
        for topic in 0..30 {
            let asked = Some(async { Ok(stats(10_000)) });
            last.ask("b", &topic.to_string(), asked, &mut late).await.unwrap();
        }
        let kept = last.0.lock();
        assert!(kept.weight <= WEIGHT_MAX && kept.answers.len() == 9, "{}", kept.answers.len());
    }
}

//! Batches changes into name server registrations, and lets the author of a change wait for its registration.
//!
//! Invariant: a ticket is complete when every responsive name server has responded to a registration that started after
//! the ticket was issued.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use runtime::watch;

/// How long a response waits for a new topic's registration. The periodic one follows within 30 s.
const REGISTRATION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A request for a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RegistrationTicket(u64);

#[derive(Debug, Clone, Copy)]
struct NameServerState {
    completed_ticket: u64,
    is_responsive: bool,
}

/// The registrations of one broker at all its name servers.
#[derive(Debug)]
pub(crate) struct RegistrationBarrier {
    last_ticket: watch::Sender<u64>,
    servers: watch::Sender<BTreeMap<String, NameServerState>>,
    is_withdrawn: AtomicBool,
    is_broker_name_taken: AtomicBool,
    awaits_first_message: AtomicBool,
    first_message_end: AtomicU64,
}

impl RegistrationBarrier {
    pub(crate) fn new(servers: &[String]) -> Self {
        let barrier = Self {
            last_ticket: watch::Sender::new(0),
            servers: watch::Sender::new(BTreeMap::new()),
            is_withdrawn: AtomicBool::new(false),
            is_broker_name_taken: AtomicBool::new(false),
            awaits_first_message: AtomicBool::new(false),
            first_message_end: AtomicU64::new(0),
        };
        barrier.set_servers(servers);
        barrier
    }

    /// Waits for these name servers from now on.
    pub(crate) fn set_servers(&self, names: &[String]) {
        self.servers.send_if_modified(|servers| {
            servers.retain(|name, _| names.contains(name));
            for name in names {
                servers
                    .entry(name.clone())
                    .or_insert(NameServerState { completed_ticket: 0, is_responsive: true });
            }
            true
        });
    }

    /// The name servers that responded to their last registration; `None` if some are configured and none did.
    pub(crate) fn responsive_servers(&self) -> Option<Vec<String>> {
        let servers = self.servers.borrow();
        let responsive: Vec<String> =
            servers.iter().filter(|(_, server)| server.is_responsive).map(|(name, _)| name.clone()).collect();
        (servers.is_empty() || !responsive.is_empty()).then_some(responsive)
    }

    /// Omits the group address (usually a load balancer's) from later registrations. Name servers publish it only while every
    /// replica registers it.
    pub(crate) fn withdraw_group_address(&self) {
        self.is_withdrawn.store(true, SeqCst);
        self.request();
    }

    pub(crate) fn is_group_address_withdrawn(&self) -> bool {
        self.is_withdrawn.load(SeqCst)
    }

    /// Records whether the name servers reserve this master's name for another broker.
    pub(crate) fn set_name_taken(&self, is_taken: bool) {
        self.is_broker_name_taken.store(is_taken, SeqCst);
    }

    /// Whether another broker owns this master's name. The master then refuses sends.
    pub(crate) fn is_broker_name_taken(&self) -> bool {
        self.is_broker_name_taken.load(SeqCst)
    }

    /// Arms a registration for the first message since a master's startup. That message ties the broker name to this store.
    pub(crate) fn register_after_first_message(&self) {
        self.awaits_first_message.store(true, SeqCst);
    }

    /// Whether a master has stored no message since startup. Always false on other brokers.
    pub(crate) fn awaits_first_message(&self) -> bool {
        self.awaits_first_message.load(SeqCst)
    }

    /// The commit log position after the first message since startup; 0 until then.
    pub(crate) fn first_message_end(&self) -> u64 {
        self.first_message_end.load(SeqCst)
    }

    /// Called for every message, in the order of the commit log, with the position after it.
    pub(crate) fn record_if_first_message(&self, end: u64) {
        if self.awaits_first_message() {
            // Store the position first: a registration that sees the flag cleared must report the message.
            self.first_message_end.store(end, SeqCst);
            self.awaits_first_message.store(false, SeqCst);
            self.request();
        }
    }

    pub(crate) fn request(&self) {
        self.issue_ticket();
    }

    /// Requests a registration, and waits for all responsive name servers.
    pub(crate) async fn register(&self) {
        if !self.register_with_timeout(REGISTRATION_TIMEOUT).await {
            tracing::debug!("registration at a name server is slow; continuing without it");
        }
    }

    pub(crate) async fn register_with_timeout(&self, timeout: Duration) -> bool {
        let ticket = self.issue_ticket();
        let mut servers = self.servers.subscribe();
        let is_done = |servers: &BTreeMap<String, NameServerState>| {
            servers.values().all(|server| !server.is_responsive || server.completed_ticket >= ticket.0)
        };
        tokio::time::timeout(timeout, servers.wait_for(is_done)).await.is_ok()
    }

    fn issue_ticket(&self) -> RegistrationTicket {
        let mut ticket = RegistrationTicket(0);
        self.last_ticket.send_if_modified(|last_ticket| {
            *last_ticket += 1;
            ticket = RegistrationTicket(*last_ticket);
            true
        });
        ticket
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.last_ticket.subscribe()
    }

    /// Starts a registration, which covers all tickets issued so far.
    pub(crate) fn start_registration(&self) -> RegistrationTicket {
        RegistrationTicket(*self.last_ticket.borrow())
    }

    pub(crate) fn finish_registration(&self, server: &str, ticket: RegistrationTicket, is_responsive: bool) {
        self.servers.send_if_modified(|servers| {
            let Some(state) = servers.get_mut(server) else { return false };
            state.completed_ticket = state.completed_ticket.max(ticket.0);
            state.is_responsive = is_responsive;
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn a_registration_serves_only_the_tickets_issued_before_it_started() {
        let barrier = RegistrationBarrier::new(&["a".to_owned()]);
        let mut early = pin!(barrier.register_with_timeout(LONG));
        assert_eq!(early.as_mut().now_or_never(), None);
        let ticket = barrier.start_registration();
        let mut late = pin!(barrier.register_with_timeout(LONG));
        assert_eq!(late.as_mut().now_or_never(), None);
        barrier.finish_registration("a", ticket, true);
        assert_eq!(early.now_or_never(), Some(true));
        assert_eq!(late.as_mut().now_or_never(), None);
        barrier.finish_registration("a", barrier.start_registration(), true);
        assert_eq!(late.now_or_never(), Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn only_responsive_servers_are_waited_for() {
        let barrier = RegistrationBarrier::new(&["a".to_owned(), "b".to_owned()]);
        let mut first = pin!(barrier.register_with_timeout(LONG));
        assert_eq!(first.as_mut().now_or_never(), None);
        barrier.finish_registration("a", barrier.start_registration(), true);
        assert_eq!(first.as_mut().now_or_never(), None);
        barrier.finish_registration("b", barrier.start_registration(), false);
        assert_eq!(first.now_or_never(), Some(true));
        let mut next = pin!(barrier.register_with_timeout(LONG));
        assert_eq!(next.as_mut().now_or_never(), None);
        barrier.finish_registration("a", barrier.start_registration(), true);
        assert_eq!(next.now_or_never(), Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_without_name_servers_and_after_its_timeout() {
        assert!(RegistrationBarrier::new(&[]).register_with_timeout(LONG).await);
        assert!(!RegistrationBarrier::new(&["a".to_owned()]).register_with_timeout(LONG).await);
    }
}

//! The shutdown request, made by a signal, a command, or the code that started the server.
//!
//! Invariant: the request is permanent, so later waiters see it too. Every long-lived task waits for it, directly or
//! through [`crate::Tasks`].

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use runtime::abort_on_panic;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::error::DaemonError;
use crate::platform::ignored_signals;

/// Exit status when a third signal arrives before the stop is done: 128 + SIGINT.
pub const EXIT_THIRD_SIGNAL: i32 = 130;

/// A signal that follows the first one within this time is part of the same request: systemd sends its own SIGTERM as soon as
/// `ExecStop=mqshutdown broker` has returned. SIGINT always counts, because a person presses Ctrl-C twice in less time.
const SIGNAL_DEBOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// A shutdown request that many tasks can wait for. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
    hurried: CancellationToken,
}

impl Shutdown {
    /// A request that has not been made yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requested by SIGINT, SIGTERM or SIGHUP. A second signal makes it a fast shutdown ([`Self::hurry`]), and a third ends the
    /// process at once. SIGTERM and SIGHUP do not count within 1 s of the first signal. An ignored SIGHUP stays ignored.
    ///
    /// Must be called inside a tokio runtime. The listening task lives as long as the runtime.
    pub fn on_signals() -> Result<Self, DaemonError> {
        let has_terminal = std::fs::File::open("/dev/tty").is_ok();
        let signals =
            stop_signals(ignored_signals(), has_terminal).map(|(name, kind)| Ok((name, signal(kind)?)));
        let signals = signals.collect::<Result<_, _>>().map_err(DaemonError::Signals)?;
        let shutdown = Self::new();
        let _ends_with_the_runtime =
            tokio::spawn(abort_on_panic("signals", listen(shutdown.clone(), signals)));
        Ok(shutdown)
    }

    /// Requests the stop.
    pub fn request(&self) {
        self.token.cancel();
    }

    /// Requests a fast shutdown, which does not wait for clients and other servers.
    pub fn hurry(&self) {
        self.request();
        self.hurried.cancel();
    }

    /// Waits until [`Self::hurry`] is called.
    pub async fn hurried(&self) {
        self.hurried.cancelled().await;
    }

    /// Whether a stop was requested.
    pub fn is_requested(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Waits until a stop is requested.
    pub async fn requested(&self) {
        self.token.cancelled().await;
    }

    /// The request as a `CancellationToken`.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }
}

/// The signals that request a stop. A server under `nohup` survives both a hangup and a Ctrl-C aimed at its start
/// script. Otherwise SIGINT is handled even if ignored: a script's background jobs all ignore it, yet scripts stop them
/// with `kill -INT`.
fn stop_signals(ignored: u64, has_terminal: bool) -> impl Iterator<Item = (&'static str, SignalKind)> {
    let is_ignored = |kind: SignalKind| ignored & (1 << (kind.as_raw_value() - 1)) != 0;
    let (interrupt, hangup) = (SignalKind::interrupt(), SignalKind::hangup());
    let outlives_ctrl_c = has_terminal && is_ignored(hangup) && is_ignored(interrupt);
    let interrupt = (!outlives_ctrl_c).then_some(("SIGINT", interrupt));
    let hangup = (!is_ignored(hangup)).then_some(("SIGHUP", hangup));
    [interrupt, Some(("SIGTERM", SignalKind::terminate())), hangup].into_iter().flatten()
}

async fn listen(shutdown: Shutdown, mut signals: Vec<(&'static str, Signal)>) {
    let mut first_at = None;
    loop {
        let name = poll_fn(|cx| {
            let received = signals
                .iter_mut()
                .find_map(|(name, signal)| signal.poll_recv(cx).is_ready().then_some(*name));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        on_signal(&shutdown, name, first_at.get_or_insert_with(Instant::now).elapsed());
    }
}

fn on_signal(shutdown: &Shutdown, name: &str, since_first: Duration) {
    if !shutdown.is_requested() {
        tracing::info!("{name} received; shutting down");
        shutdown.request();
    } else if since_first < SIGNAL_DEBOUNCE_INTERVAL && name != "SIGINT" {
        tracing::info!(
            "{name} received within a second of the first signal; the graceful shutdown continues"
        );
    } else if !shutdown.hurried.is_cancelled() {
        tracing::warn!("{name} received during shutdown; no longer waiting for clients");
        shutdown.hurry();
    } else {
        tracing::warn!("{name} received a third time; exiting immediately");
        crate::output::flush();
        std::process::exit(EXIT_THIRD_SIGNAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn early_and_late_waiters_both_see_the_request() {
        let shutdown = Shutdown::new();
        let early = tokio::spawn({
            let shutdown = shutdown.clone();
            async move { shutdown.requested().await }
        });
        assert!(!shutdown.is_requested());
        shutdown.request();
        shutdown.requested().await;
        early.await.unwrap();
        assert!(shutdown.is_requested());
    }

    #[tokio::test]
    async fn a_hurried_stop_is_a_stop_as_well() {
        let shutdown = Shutdown::new();
        shutdown.hurry();
        shutdown.hurried().await;
        assert!(shutdown.is_requested());
    }

    #[test]
    fn nohup_keeps_the_signals_of_a_terminal_away() {
        for (ignored, has_terminal, expected) in [
            (0b00, true, "SIGINT SIGTERM SIGHUP"),
            (0b10, true, "SIGINT SIGTERM SIGHUP"),
            (0b01, true, "SIGINT SIGTERM"),
            (0b11, false, "SIGINT SIGTERM"),
            (0b11, true, "SIGTERM"),
        ] {
            let names: Vec<_> = stop_signals(ignored, has_terminal).map(|(name, _)| name).collect();
            assert_eq!(names.join(" "), expected);
        }
    }

    #[test]
    fn only_a_later_signal_or_a_second_ctrl_c_hurries_the_stop() {
        for (signals, hurries) in [
            (&[("SIGTERM", 0), ("SIGTERM", 50), ("SIGHUP", 51)][..], false),
            (&[("SIGTERM", 0), ("SIGTERM", 900), ("SIGTERM", 1_000)], true),
            (&[("SIGINT", 0), ("SIGINT", 200)], true),
        ] {
            let shutdown = Shutdown::new();
            signals.iter().for_each(|(name, ms)| on_signal(&shutdown, name, Duration::from_millis(*ms)));
            assert!(shutdown.is_requested());
            assert_eq!(shutdown.hurried.is_cancelled(), hurries, "{signals:?}");
        }
    }
}

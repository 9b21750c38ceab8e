//! The HTTP requests with which balancers and probes check a server (docs/adr/0091).
//!
//! Always true: a response has only a status and fixed words, because the request needs neither a user nor TLS.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, StatusCode, Uri};
use net::Begun;

use crate::page_server::{PLAIN, response, serve_request};

/// Three checks that are 5 s apart, and a margin.
const DRAIN_DEFAULT: Duration = Duration::from_secs(16);
const DRAIN_SECONDS_MAX: u64 = 30;

/// The words of a check that has passed, or of one that has failed.
pub type Verdict = Result<&'static str, &'static str>;

/// The subject of health checks.
pub trait Checked: Send + Sync {
    /// Whether it should get clients. Before a shutdown, the balancer needs the time `drain` to notice that it should not.
    fn readiness(&self, drain: Duration) -> Verdict;

    /// Whether it makes progress.
    fn liveness(&self) -> BoxFuture<'_, Verdict>;
}

/// Serves a connection that begins with a GET or HEAD request.
pub fn serve(begun: Begun, checked: Arc<dyn Checked>) -> BoxFuture<'static, ()> {
    let peer = begun.peer();
    Box::pin(serve_request(begun, peer, move |request: Request<Incoming>| {
        let checked = Arc::clone(&checked);
        async move {
            let (status, words) = check(request.uri().clone(), checked).await;
            response(status, PLAIN, format!("{words}\n"))
        }
    }))
}

async fn check(uri: Uri, checked: Arc<dyn Checked>) -> (StatusCode, &'static str) {
    let verdict = match (uri.path(), drain_of(&uri)) {
        ("/livez", _) => checked.liveness().await,
        ("/readyz", Some(drain)) => checked.readiness(drain),
        ("/readyz", None) => {
            return (StatusCode::BAD_REQUEST, "drain must be a number of seconds from 0 to 30");
        }
        _ => return (StatusCode::NOT_FOUND, "health checks are at /readyz and /livez"),
    };
    match verdict {
        Ok(words) => (StatusCode::OK, words),
        Err(words) => (StatusCode::SERVICE_UNAVAILABLE, words),
    }
}

/// Returns `None` for an invalid value.
fn drain_of(uri: &Uri) -> Option<Duration> {
    let given = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("drain="));
    let Some(given) = given else { return Some(DRAIN_DEFAULT) };
    given.parse::<u64>().ok().filter(|seconds| *seconds <= DRAIN_SECONDS_MAX).map(Duration::from_secs)
}

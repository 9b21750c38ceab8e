//! Reports which client last signed with a user's current password, and with the former one, which stays valid for
//! a while after a change. The passwords themselves stay on the brokers.

use admin::concurrency::call_all;
use admin::signatures;
use protocol::body::{LastSignature, PasswordKind};
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::error_causes::explain;
use crate::pages::all_brokers;

#[derive(Debug, Serialize)]
pub(super) struct PasswordUsage {
    has_former: bool,
    /// The last signature with the current password, if there is one.
    current: Option<Signature>,
    /// The last signature with the former password.
    former: Option<Signature>,
    /// The servers that could not be queried.
    #[serde(rename = "unasked")]
    unqueried: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Signature {
    age_ms: i64,
    client: String,
    broker: String,
}

/// Queries every broker name.
pub(super) async fn fetch(console: &Console, user: &str) -> Result<PasswordUsage, ConsoleError> {
    let brokers = all_brokers(console, &*console.metadata.masters(&console.session).await?);
    let reports = call_all(brokers, |(broker, address)| async move {
        let address = address.ok_or_else(|| broker.clone())?;
        let report = signatures::fetch_last_signatures(&console.session, &address, Some(user)).await;
        report.map_err(|error| format!("{broker} ({})", explain(&error)))
    });
    let (mut all, mut unqueried, mut has_former) = (Vec::new(), Vec::new(), false);
    for report in reports.await {
        match report {
            Ok(report) => {
                has_former |= !report.with_former_password.is_empty();
                all.extend(report.signatures);
                unqueried.extend(report.missing_brokers);
            }
            Err(server) => unqueried.push(server),
        }
    }
    let last = |kind| {
        let LastSignature { age_ms, client, broker, .. } = signatures::last_signature(&all, &[kind])?.clone();
        Some(Signature { age_ms, client, broker })
    };
    Ok(PasswordUsage {
        has_former,
        current: last(PasswordKind::Current),
        former: last(PasswordKind::Former),
        unqueried,
    })
}

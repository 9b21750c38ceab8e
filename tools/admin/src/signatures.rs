//! Checks whether clients still sign requests as a user, before the user or a password is revoked. During a rotation, a user
//! has two valid passwords: the current and the former one.
//!
//! Invariant: a password counts as unused only if every replica and slave confirms it.

use protocol::body::{LastSignature, LastSignatures, PasswordKind};
use protocol::header::UserRequestHeader;
use protocol::trireme_fields::CONFIGURED_BY;
use protocol::{RemotingCommand, RequestCode};

use crate::error::AdminError;
use crate::session::{MASTER_ID, Session};

/// How long after a signature a password counts as in use. Idle clients sign a heartbeat every 30 s, and brokers evict
/// a client after 120 s.
const IN_USE_WINDOW_MS: i64 = 120_000;

/// What a change revokes: a user, or some of its passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Revocation {
    User,
    BothPasswords,
    CurrentPassword,
    FormerPassword,
}

/// Why the revoked credentials may still be in use at these masters; `None` if they are not. The broker names in `down`
/// have no master, but their slaves or followers may still serve the user.
pub(crate) async fn credentials_in_use_reason(
    session: &Session,
    masters: &[String],
    down: &[String],
    user: &str,
    revoked: Revocation,
) -> Option<String> {
    use PasswordKind::{Current, Former};
    let key = key_that_creates_user(session, masters, user).await;
    // Two users' current passwords are not checked. This session's own signatures would mask other clients', and brokers
    // keep accepting the internal user's password from their configuration.
    let is_own = session.user() == Some(user) || key == "innerClientAuthenticationCredentials";
    let (subject, passwords) = match (revoked, is_own) {
        (Revocation::User, _) if key.is_empty() => (format!("user {user}"), &[Current, Former][..]),
        (Revocation::User, _) => {
            (format!("user {user}, which {key} would create again,"), &[Current, Former][..])
        }
        (Revocation::BothPasswords, false) => (format!("a password of user {user}"), &[Current, Former][..]),
        (Revocation::CurrentPassword, false) => (format!("the password of user {user}"), &[Current][..]),
        (Revocation::CurrentPassword, true) => return None,
        (Revocation::BothPasswords | Revocation::FormerPassword, _) => {
            (format!("the former password of user {user}"), &[Former][..])
        }
    };
    let mut missing_brokers =
        Vec::from_iter(down.iter().map(|name| format!("{name} (it has no leader or master)")));
    for master in masters {
        let all = fetch_last_signatures(session, master, Some(user)).await.unwrap_or_else(|denial| {
            session.take_denial();
            LastSignatures {
                missing_brokers: vec![format!("{master} ({denial})")],
                ..LastSignatures::default()
            }
        });
        if let Some(last) =
            last_signature(&all.signatures, passwords).filter(|last| last.age_ms < IN_USE_WINDOW_MS)
        {
            let LastSignature { age_ms, broker, client, .. } = last;
            return Some(format!(
                "{subject} is in use: {client} signed at broker {broker} {} s ago. Change that client, and wait two minutes",
                age_ms / 1_000
            ));
        }
        missing_brokers.extend(all.missing_brokers);
    }
    (!missing_brokers.is_empty()).then(|| {
        format!("{subject} may be in use, because {} could not be queried", missing_brokers.join(", "))
    })
}

/// The configuration key that creates this user on the first master, or an empty string. The broker refuses to delete such a
/// user, even if forced.
pub(crate) async fn key_that_creates_user(session: &Session, masters: &[String], user: &str) -> String {
    let header = UserRequestHeader { username: Some(user.into()) };
    let request =
        RemotingCommand::request_with(RequestCode::AuthGetUser, &header).with_ext(CONFIGURED_BY, "true");
    let Some(master) = masters.first() else { return String::new() };
    let response = session.call(master, request).await;
    response.iter().filter_map(|response| response.ext_fields.get(CONFIGURED_BY)).collect()
}

/// The most recent of one user's `signatures` that used one of these passwords.
pub fn last_signature<'a>(
    signatures: &'a [LastSignature],
    passwords: &[PasswordKind],
) -> Option<&'a LastSignature> {
    signatures
        .iter()
        .filter(|signature| passwords.contains(&signature.password))
        .min_by_key(|signature| signature.age_ms)
}

/// The last signatures at a master and at its replicas or slaves, of one user or of all. Only a denial is an error.
pub async fn fetch_last_signatures(
    session: &Session,
    master: &str,
    user: Option<&str>,
) -> Result<LastSignatures, AdminError> {
    let header = UserRequestHeader { username: user.map(Into::into) };
    let request = RemotingCommand::request_with(RequestCode::GetLastSignatures, &header);
    let mut all: LastSignatures = match session.fetch_body(master, request.clone()).await {
        Ok(all) => all,
        Err(error) if error.is_denial() => return Err(error),
        Err(error) => {
            return Ok(LastSignatures {
                missing_brokers: vec![format!("{master} ({error})")],
                ..LastSignatures::default()
            });
        }
    };
    let Some(slave_count) = all.slave_count else { return Ok(all) };
    // A master without slaves needs no name server.
    let mut listed = session.registered_brokers().await.unwrap_or_default();
    let mut slaves = listed.remove(&all.broker_name).unwrap_or_default().broker_addrs;
    slaves.remove(&MASTER_ID);
    if (slaves.len() as i64) < slave_count {
        all.missing_brokers.push(format!("a slave of {} (no name server lists it)", all.broker_name));
    }
    for slave in slaves.values() {
        match session.fetch_body(slave, request.clone()).await {
            Ok(report) => all.merge_follower(report),
            Err(error) => all.missing_brokers.push(format!("slave {slave} ({error})")),
        }
    }
    Ok(all)
}

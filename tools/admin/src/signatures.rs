//! Who still signs as a user: the brokers' records, and the check before a user or a password is taken away.
//!
//! Always true: a password counts as unused only if every replica and slave has said so.

use protocol::body::{LastSignature, LastSignatures, PasswordKind};
use protocol::header::UserRequestHeader;
use protocol::own_fields::CONFIGURED_BY;
use protocol::{RemotingCommand, RequestCode};

use crate::error::AdminError;
use crate::session::{MASTER_ID, Session};

/// A password is in use for so long after a signature. Idle clients sign a heartbeat every 30 s, and brokers forget a client after 120 s.
const IN_USE_FOR_MS: i64 = 120_000;

/// What a change takes away from the clients of a user: the user, or some of its passwords.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ended {
    User,
    Both,
    Current,
    Former,
}

/// Why a client may still sign with what ends at one of these masters; `None` if none does. The broker names in `down` have no
/// master, and their slaves or followers may still serve the user.
pub(crate) async fn use_of(
    session: &Session,
    masters: &[String],
    down: &[String],
    user: &str,
    ended: Ended,
) -> Option<String> {
    use PasswordKind::{Current, Former};
    let key = configured_by(session, masters, user).await;
    // The session's own requests hide those of other clients, and brokers keep accepting the password in their own files.
    let is_own = session.user() == Some(user) || key == "innerClientAuthenticationCredentials";
    let (what, passwords) = match (ended, is_own) {
        (Ended::User, _) if key.is_empty() => (format!("user {user}"), &[Current, Former][..]),
        (Ended::User, _) => (format!("user {user}, which {key} would create again,"), &[Current, Former][..]),
        (Ended::Both, false) => (format!("a password of user {user}"), &[Current, Former][..]),
        (Ended::Current, false) => (format!("the password of user {user}"), &[Current][..]),
        (Ended::Current, true) => return None,
        (Ended::Both | Ended::Former, _) => (format!("the former password of user {user}"), &[Former][..]),
    };
    let mut unasked = Vec::from_iter(down.iter().map(|name| format!("{name} (it has no leader or master)")));
    for master in masters {
        let all = of_broker(session, master, Some(user)).await.unwrap_or_else(|denial| {
            session.take_denial();
            LastSignatures { unasked: vec![format!("{master} ({denial})")], ..LastSignatures::default() }
        });
        if let Some(last) = last(&all.signatures, passwords).filter(|last| last.age_ms < IN_USE_FOR_MS) {
            let LastSignature { age_ms, broker, client, .. } = last;
            return Some(format!(
                "{what} is in use: {client} signed at broker {broker} {} s ago. Change that client, and wait two minutes",
                age_ms / 1_000
            ));
        }
        unasked.extend(all.unasked);
    }
    (!unasked.is_empty())
        .then(|| format!("{what} may be in use, because {} could not be asked", unasked.join(", ")))
}

/// The key in the first master's file that creates a user, or nothing. The broker would refuse its deletion even if it is forced.
pub(crate) async fn configured_by(session: &Session, masters: &[String], user: &str) -> String {
    let header = UserRequestHeader { username: Some(user.into()) };
    let request =
        RemotingCommand::request_with(RequestCode::AuthGetUser, &header).with_ext(CONFIGURED_BY, "true");
    let Some(master) = masters.first() else { return String::new() };
    let response = session.ask(master, request).await;
    response.iter().filter_map(|response| response.ext_fields.get(CONFIGURED_BY)).collect()
}

/// The last of one user's signatures with one of these passwords.
pub fn last<'a>(signatures: &'a [LastSignature], passwords: &[PasswordKind]) -> Option<&'a LastSignature> {
    signatures.iter().filter(|one| passwords.contains(&one.password)).min_by_key(|one| one.age_ms)
}

/// The last signatures at a master and at its replicas or slaves, of one user or of all. Only a denial is an error.
pub async fn of_broker(
    session: &Session,
    master: &str,
    user: Option<&str>,
) -> Result<LastSignatures, AdminError> {
    let header = UserRequestHeader { username: user.map(Into::into) };
    let request = RemotingCommand::request_with(RequestCode::GetLastSignatures, &header);
    let mut all: LastSignatures = match session.body_of(master, request.clone()).await {
        Ok(all) => all,
        Err(error) if error.is_denial() => return Err(error),
        Err(error) => {
            return Ok(LastSignatures {
                unasked: vec![format!("{master} ({error})")],
                ..LastSignatures::default()
            });
        }
    };
    let Some(slave_count) = all.slave_count else { return Ok(all) };
    // A master without slaves needs no name server.
    let mut listed = session.registered().await.unwrap_or_default();
    let mut slaves = listed.remove(&all.broker_name).unwrap_or_default().broker_addrs;
    slaves.remove(&MASTER_ID);
    if (slaves.len() as i64) < slave_count {
        all.unasked.push(format!("a slave of {} (no name server lists it)", all.broker_name));
    }
    for slave in slaves.values() {
        match session.body_of(slave, request.clone()).await {
            Ok(report) => all.add_of_follower(report),
            Err(error) => all.unasked.push(format!("slave {slave} ({error})")),
        }
    }
    Ok(all)
}

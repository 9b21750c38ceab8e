//! How a broker proves the brokers' password to a peer, on any port (docs/adr/0110-peers-prove-the-password.md). Each port adds only
//! its frames.
//!
//! Always true: a signature covers a random number of the side that checks it, and is valid for one kind of [`Statement`] only.

use data_encoding::HEXLOWER;

use crate::signature::{Credentials, KeyId, Proof, SigningKey};

/// The label from which the key of forwarding connections is derived.
const LINK_LABEL: &[u8] = b"between brokers of a group";
/// The label from which the key of the Raft port is derived.
const RAFT_LABEL: &[u8] = b"on the Raft port";

impl Credentials {
    /// The key with which brokers of a group authenticate each other. Requests are signed with another one, so that no
    /// challenge can be a request that an attacker wants to have signed.
    pub fn link_key(&self) -> SigningKey {
        SigningKey::new(&self.key.sign_bytes(LINK_LABEL))
    }
}

/// Random bytes that one side chooses for one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Challenge<const BYTES: usize>(pub [u8; BYTES]);

impl<const BYTES: usize> Challenge<BYTES> {
    /// Draws a challenge from a source of random numbers.
    pub fn draw(mut random: impl FnMut() -> u64) -> Self {
        const { assert!(BYTES.is_multiple_of(size_of::<u64>())) };
        let mut bytes = [0; BYTES];
        bytes.as_chunks_mut().0.fill_with(|| random().to_be_bytes());
        Self(bytes)
    }

    /// Its hexadecimal digits.
    pub fn text(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

/// The end of a Raft connection that signs.
#[derive(Debug, Clone, Copy)]
pub enum Side {
    /// The replica that has connected.
    Caller = 1,
    /// The replica that has accepted the connection.
    Called = 2,
}

/// What both ends of a Raft connection sign.
#[derive(Debug, Clone, Copy)]
pub struct Transcript<'a> {
    /// The first frame, which names the group and both replicas.
    pub hello: &'a [u8],
    /// The challenge of the called replica.
    pub of_called: Challenge<16>,
    /// The challenge of the caller.
    pub of_caller: Challenge<16>,
}

/// What a peer signs.
#[derive(Debug, Clone, Copy)]
pub enum Statement<'a> {
    /// On the Raft port.
    Replica(Side, Transcript<'a>),
    /// On a master's port for slaves. It is signed with the password itself, so that the master can check it for any user.
    Slave(Challenge<8>),
    /// On a connection that forwards requests. A broker signs any text there, so the key signs nothing else.
    Link(&'a str),
}

impl Statement<'_> {
    /// The signed bytes.
    pub fn text(&self) -> Vec<u8> {
        match *self {
            Self::Replica(side, Transcript { hello, of_called, of_caller }) => {
                [&[side as u8][..], &of_called.0, &of_caller.0, hello].concat()
            }
            Self::Slave(challenge) => format!("a slave, to its master: {}", challenge.text()).into_bytes(),
            Self::Link(challenge) => challenge.as_bytes().to_vec(),
        }
    }

    /// Its signature with this password.
    pub fn sign(&self, password: &Credentials) -> [u8; 20] {
        self.key(password).mac(&self.text())
    }

    fn is_signed(&self, key: &SigningKey, mac: &[u8]) -> bool {
        key.has_made(Proof::Mac { text: &self.text(), mac })
    }

    fn key(&self, password: &Credentials) -> SigningKey {
        match self {
            Self::Replica(..) => SigningKey::of_bytes(&password.key.mac(RAFT_LABEL)),
            Self::Slave(_) => password.key.clone(),
            Self::Link(_) => password.link_key(),
        }
    }
}

/// The passwords that a broker accepts from its peers. It signs with the first, and has a second while that is replaced.
#[derive(Debug, Clone, Default)]
pub struct PeerPasswords(pub Vec<Credentials>);

impl PeerPasswords {
    /// This broker's signature. A broker without a password signs with the empty key.
    pub fn sign(&self, statement: Statement<'_>) -> [u8; 20] {
        self.0.first().map_or_else(|| SigningKey::new("").mac(&statement.text()), |own| statement.sign(own))
    }

    /// The password that has made this signature, if it is one of these.
    pub fn signer(&self, statement: Statement<'_>, mac: &[u8]) -> Option<KeyId> {
        let signer = self.0.iter().find(|password| statement.is_signed(&statement.key(password), mac));
        signer.map(Credentials::key_id)
    }

    /// Whether a peer has signed with one of these passwords, or has none either.
    pub fn agree_with(&self, statement: Statement<'_>, mac: &[u8]) -> bool {
        let have_none = self.0.is_empty() && statement.is_signed(&SigningKey::new(""), mac);
        have_none || self.signer(statement, mac).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSCRIPT: Transcript<'_> =
        Transcript { hello: b"n0 calls n1", of_called: Challenge([1; 16]), of_caller: Challenge([2; 16]) };
    const OF_CALLER: Statement<'_> = Statement::Replica(Side::Caller, TRANSCRIPT);
    const KINDS: [Statement<'_>; 3] =
        [OF_CALLER, Statement::Slave(Challenge(0xabc_u64.to_be_bytes())), Statement::Link("challenge")];

    fn passwords(all: &[&str]) -> PeerPasswords {
        PeerPasswords(all.iter().map(|password| Credentials::new("broker", password)).collect())
    }

    /// Computed by Python's `hmac`, from the formulas of that release.
    #[test]
    fn the_signatures_are_those_of_release_0_10_0() {
        let signatures = KINDS.map(|statement| HEXLOWER.encode(&passwords(&["secret"]).sign(statement)));
        assert_eq!(
            signatures,
            [
                "604f07039c840c2a39a2cded85648ed219b832dc",
                "033e6be9cff618aff187a4a9c59f7f1f0adb2b3c",
                "f424685dcdbb9d8593d3ea3712d804fa69c93fce"
            ]
        );
        assert_eq!(
            HEXLOWER.encode(&passwords(&[]).sign(OF_CALLER)),
            "5caceaae1ad6ebec0e268d785dc8a40b98da02c6"
        );
    }

    #[test]
    fn a_signature_is_accepted_only_with_its_password() {
        for statement in KINDS {
            let mac = passwords(&["first", "other"]).sign(statement);
            let first = Some(Credentials::new("broker", "first").key_id());
            assert_eq!(passwords(&["second", "first"]).signer(statement, &mac), first);
            assert!(!passwords(&["other"]).agree_with(statement, &mac));
            assert!(!passwords(&[]).agree_with(statement, &mac));
            assert!(!passwords(&["first"]).agree_with(statement, &[]));

            let mac = passwords(&[]).sign(statement);
            assert!(passwords(&[]).agree_with(statement, &mac));
            assert!(!passwords(&["first"]).agree_with(statement, &mac));
            assert_eq!(passwords(&[]).signer(statement, &mac), None);
        }
    }

    #[test]
    fn a_replicas_signature_holds_only_for_its_side_and_its_connection() {
        let (own, new) = (passwords(&["secret"]), Challenge::draw(|| 7));
        for other in [
            Statement::Replica(Side::Called, TRANSCRIPT),
            Statement::Replica(Side::Caller, Transcript { hello: b"n0 calls n2", ..TRANSCRIPT }),
            Statement::Replica(Side::Caller, Transcript { of_called: new, ..TRANSCRIPT }),
            Statement::Replica(Side::Caller, Transcript { of_caller: new, ..TRANSCRIPT }),
        ] {
            assert!(!own.agree_with(other, &own.sign(OF_CALLER)));
        }
    }

    #[test]
    fn a_chosen_challenge_of_a_link_yields_no_other_signature() {
        let own = passwords(&["secret"]);
        for statement in &KINDS[..2] {
            let text = String::from_utf8(statement.text()).unwrap();
            assert!(!own.agree_with(*statement, &own.sign(Statement::Link(&text))));
        }
    }
}

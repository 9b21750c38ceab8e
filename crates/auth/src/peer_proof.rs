//! Challenge-response authentication between brokers, with their shared password
//! (docs/adr/0110-peers-prove-the-password.md). The Raft, slave and forwarding protocols add only their framing.
//!
//! Invariant: a signature covers a nonce chosen by the verifier, and is valid for only one kind of [`ProofPayload`].

use data_encoding::HEXLOWER;

use crate::signature::{Credentials, KeyId, Proof, SigningKey};

/// The label from which the key of the Raft port is derived.
const RAFT_LABEL: &[u8] = b"on the Raft port";

/// A nonce that one side chooses for one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Challenge<const BYTES: usize>(pub [u8; BYTES]);

impl<const BYTES: usize> Challenge<BYTES> {
    /// Draws a challenge from a source of random numbers.
    pub fn generate(mut random: impl FnMut() -> u64) -> Self {
        const { assert!(BYTES.is_multiple_of(size_of::<u64>())) };
        let mut bytes = [0; BYTES];
        bytes.as_chunks_mut().0.fill_with(|| random().to_be_bytes());
        Self(bytes)
    }

    /// The challenge in hexadecimal.
    pub fn to_hex(&self) -> String {
        HEXLOWER.encode(&self.0)
    }
}

/// The end of a Raft connection that signs.
#[derive(Debug, Clone, Copy)]
pub enum HandshakeSide {
    /// The replica that has connected.
    Initiator = 1,
    /// The replica that has accepted the connection.
    Responder = 2,
}

/// What both ends of a Raft connection sign.
#[derive(Debug, Clone, Copy)]
pub struct HandshakeTranscript<'a> {
    /// The first frame, which names the Raft group and both replicas.
    pub hello: &'a [u8],
    /// The responder's nonce.
    pub responder_challenge: Challenge<16>,
    /// The initiator's nonce.
    pub initiator_challenge: Challenge<16>,
}

/// What a peer signs.
#[derive(Debug, Clone, Copy)]
pub enum ProofPayload<'a> {
    /// On the Raft port.
    Replica(HandshakeSide, HandshakeTranscript<'a>),
    /// On a master's port for slaves. It is signed with the password itself, so that the master can check it for any user.
    Slave(Challenge<8>),
    /// On a connection that forwards requests to the leader. A broker signs any text there, so it has a dedicated key.
    Forwarding(&'a str),
}

impl ProofPayload<'_> {
    /// The signed bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        match *self {
            Self::Replica(side, HandshakeTranscript { hello, responder_challenge, initiator_challenge }) => {
                [&[side as u8][..], &responder_challenge.0, &initiator_challenge.0, hello].concat()
            }
            Self::Slave(challenge) => format!("a slave, to its master: {}", challenge.to_hex()).into_bytes(),
            Self::Forwarding(challenge) => challenge.as_bytes().to_vec(),
        }
    }

    /// Signs the payload with `password`.
    pub fn sign(&self, password: &Credentials) -> [u8; 20] {
        self.key(password).mac(&self.to_bytes())
    }

    fn verify(&self, key: &SigningKey, mac: &[u8]) -> bool {
        key.verify(Proof::Mac { text: &self.to_bytes(), mac })
    }

    fn key(&self, password: &Credentials) -> SigningKey {
        match self {
            Self::Replica(..) => SigningKey::from_bytes(&password.key.mac(RAFT_LABEL)),
            Self::Slave(_) => password.key.clone(),
            Self::Forwarding(_) => password.link_key(),
        }
    }
}

/// The passwords that a broker accepts from its peers. It signs with the first; a second exists during rotation.
#[derive(Debug, Clone, Default)]
pub struct PeerPasswords(pub Vec<Credentials>);

impl PeerPasswords {
    /// This broker's signature. A broker without a password signs with the empty key.
    pub fn sign(&self, payload: ProofPayload<'_>) -> [u8; 20] {
        self.0.first().map_or_else(|| SigningKey::new("").mac(&payload.to_bytes()), |own| payload.sign(own))
    }

    /// Identifies which accepted password made the signature, if any.
    pub fn signer(&self, payload: ProofPayload<'_>, mac: &[u8]) -> Option<KeyId> {
        let signer = self.0.iter().find(|password| payload.verify(&payload.key(password), mac));
        signer.map(Credentials::key_id)
    }

    /// Whether the peer signed with an accepted password, or neither side has a password.
    pub fn accepts(&self, payload: ProofPayload<'_>, mac: &[u8]) -> bool {
        let both_without_password = self.0.is_empty() && payload.verify(&SigningKey::new(""), mac);
        both_without_password || self.signer(payload, mac).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSCRIPT: HandshakeTranscript<'_> = HandshakeTranscript {
        hello: b"n0 calls n1",
        responder_challenge: Challenge([1; 16]),
        initiator_challenge: Challenge([2; 16]),
    };
    const INITIATOR_PAYLOAD: ProofPayload<'_> = ProofPayload::Replica(HandshakeSide::Initiator, TRANSCRIPT);
    const KINDS: [ProofPayload<'_>; 3] = [
        INITIATOR_PAYLOAD,
        ProofPayload::Slave(Challenge(0xabc_u64.to_be_bytes())),
        ProofPayload::Forwarding("challenge"),
    ];

    fn passwords(all: &[&str]) -> PeerPasswords {
        PeerPasswords(all.iter().map(|password| Credentials::new("broker", password)).collect())
    }

    /// The expected values come from Python's `hmac` and the formulas of release 0.10.0.
    #[test]
    fn the_signatures_are_those_of_release_0_10_0() {
        let signatures = KINDS.map(|payload| HEXLOWER.encode(&passwords(&["secret"]).sign(payload)));
        assert_eq!(
            signatures,
            [
                "604f07039c840c2a39a2cded85648ed219b832dc",
                "033e6be9cff618aff187a4a9c59f7f1f0adb2b3c",
                "f424685dcdbb9d8593d3ea3712d804fa69c93fce"
            ]
        );
        assert_eq!(
            HEXLOWER.encode(&passwords(&[]).sign(INITIATOR_PAYLOAD)),
            "5caceaae1ad6ebec0e268d785dc8a40b98da02c6"
        );
    }

    #[test]
    fn a_signature_is_accepted_only_with_its_password() {
        for payload in KINDS {
            let mac = passwords(&["first", "other"]).sign(payload);
            let first = Some(Credentials::new("broker", "first").key_id());
            assert_eq!(passwords(&["second", "first"]).signer(payload, &mac), first);
            assert!(!passwords(&["other"]).accepts(payload, &mac));
            assert!(!passwords(&[]).accepts(payload, &mac));
            assert!(!passwords(&["first"]).accepts(payload, &[]));

            let mac = passwords(&[]).sign(payload);
            assert!(passwords(&[]).accepts(payload, &mac));
            assert!(!passwords(&["first"]).accepts(payload, &mac));
            assert_eq!(passwords(&[]).signer(payload, &mac), None);
        }
    }

    #[test]
    fn a_replicas_signature_is_valid_only_for_its_side_and_its_connection() {
        let (own, new) = (passwords(&["secret"]), Challenge::generate(|| 7));
        for other in [
            ProofPayload::Replica(HandshakeSide::Responder, TRANSCRIPT),
            ProofPayload::Replica(
                HandshakeSide::Initiator,
                HandshakeTranscript { hello: b"n0 calls n2", ..TRANSCRIPT },
            ),
            ProofPayload::Replica(
                HandshakeSide::Initiator,
                HandshakeTranscript { responder_challenge: new, ..TRANSCRIPT },
            ),
            ProofPayload::Replica(
                HandshakeSide::Initiator,
                HandshakeTranscript { initiator_challenge: new, ..TRANSCRIPT },
            ),
        ] {
            assert!(!own.accepts(other, &own.sign(INITIATOR_PAYLOAD)));
        }
    }

    #[test]
    fn a_chosen_challenge_of_a_link_yields_no_other_signature() {
        let own = passwords(&["secret"]);
        for payload in &KINDS[..2] {
            let text = String::from_utf8(payload.to_bytes()).unwrap();
            assert!(!own.accepts(*payload, &own.sign(ProofPayload::Forwarding(&text))));
        }
    }
}

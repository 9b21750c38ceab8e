//! The user as whom clients sign their requests.

use auth::{Credentials, SigningKey};

/// What gRPC clients sign. Brokers do not compare it with their clocks.
const SIGNED_TIME: &str = "20260101T000000Z";

/// A user of a cluster with authentication.
#[derive(Clone, Debug)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The password.
    pub password: String,
}

impl User {
    /// The credentials that sign remoting requests.
    pub fn credentials(&self) -> Credentials {
        Credentials::new(&self.name, &self.password)
    }

    /// Makes `client` sign every call as this user.
    pub fn sign(&self, client: grpc::Client) -> grpc::Client {
        let mac = SigningKey::new(&self.password).mac(SIGNED_TIME.as_bytes());
        let signature = mac.map(|byte| format!("{byte:02X}")).concat();
        let header = format!(
            "MQv2-HMAC-SHA1 Credential={}, SignedHeaders=x-mq-date-time, Signature={signature}",
            self.name
        );
        client.with_header("authorization", &header).with_header("x-mq-date-time", SIGNED_TIME)
    }
}

//! Takes the name servers, the user, the password and the CA's certificate from the environment.

use std::env::var;
use std::error::Error;

use trireme_client::{ClientConfig, ClientTls, Credentials, Trust, TrustedCertificates};

pub(crate) fn from_environment() -> Result<ClientConfig, Box<dyn Error>> {
    let name_servers = var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".to_owned());
    let mut config = ClientConfig::new(&name_servers);
    if let Ok(user) = var("MQ_USER") {
        let password = var("MQ_PASSWORD").map_err(|_| "MQ_USER is set, so set MQ_PASSWORD too")?;
        config.credentials = Some(Credentials::new(user, &password));
    }
    if let Ok(path) = var("MQ_CA_FILE") {
        let pem = std::fs::read(&path).map_err(|error| format!("cannot read {path}: {error}"))?;
        config.tls = Some(ClientTls::new(Trust::SignedBy(TrustedCertificates::from_pem(&pem)?), None));
    }
    Ok(config)
}

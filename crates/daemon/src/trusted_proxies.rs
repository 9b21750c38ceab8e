//! The value of the setting `proxyProtocolTrustedPeers`, which name servers and brokers share.

use net::TrustedProxies;

use crate::config::ConfigValue;

impl ConfigValue for TrustedProxies {
    type Number = u8;
    fn allowed() -> String {
        "IP addresses and networks such as 10.1.0.0/16, separated by commas".to_owned()
    }
    fn parse(text: &str) -> Option<Self> {
        Self::parse(text)
    }
    fn print(&self) -> String {
        self.to_string()
    }
    fn number(&self) -> Option<u8> {
        None
    }
}

//! `tools.yml`: the credentials of RocketMQ's tools. Source: RocketMQ `AclUtils.getAclRPCHook`.

use crate::error::AuthError;
use crate::signature::Credentials;
use crate::yaml::YamlNode;

impl Credentials {
    /// Parses `accessKey` and `secretKey`; `None` when one of them is missing.
    pub fn from_tools_file(file: impl AsRef<[u8]>) -> Result<Option<Self>, AuthError> {
        let node = YamlNode::parse(file.as_ref())?;
        let value = |key: &str| {
            let member = node.members()?.iter().find(|(name, _)| name == key);
            member.map_or(Ok(None), |(_, node)| node.text())
        };
        let (name, secret) = (value("accessKey")?, value("secretKey")?);
        Ok(name.zip(secret).map(|(name, secret)| Self::new(name, secret)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocketmqs_file_is_understood() {
        let credentials =
            Credentials::from_tools_file("accessKey: rocketmq2\nsecretKey: 12345678\n").unwrap();
        assert_eq!(credentials.unwrap().access_key(), "rocketmq2");
        assert!(Credentials::from_tools_file("accessKey: rocketmq2\n").unwrap().is_none());
        assert!(Credentials::from_tools_file("accessKey: [").is_err());
    }
}

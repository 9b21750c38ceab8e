//! Users and their permissions: RocketMQ 5's users and policies, and the accounts of RocketMQ 4.

use std::collections::BTreeSet;

use crate::json::macros::{bodies, json_enums};
use crate::secret::Secret;

json_enums! {
    /// Which of a user's passwords signed a request. `ENDED` means one that is no longer valid.
    PasswordKind {
        Current "CURRENT",
        Former "FORMER",
        Ended "ENDED",
    } default Current
}

bodies! {
    /// One user: AUTH_CREATE_USER, AUTH_UPDATE_USER, AUTH_GET_USER, and as a list AUTH_LIST_USER.
    UserInfo {
        /// A second valid password. RocketMQ has none.
        former_password: Option<Secret> => "formerPassword",
        /// When the former password expires, in milliseconds since 1970. Without it, that password is valid until it is dropped.
        former_password_expiry_ms: Option<i64> => "formerPasswordExpiryTimestamp",
        /// Whether the expiring password was replaced by an operator rather than by `mqadmin applyResources`.
        is_replaced_by_hand: Option<bool> => "formerPasswordReplacedByHand",
        password: Option<Secret> => "password",
        /// `enable` or `disable`.
        user_status: Option<String> => "userStatus",
        /// `Super` or `Normal`.
        user_type: Option<String> => "userType",
        username: String => "username",
    }

    /// The last request that a broker process authenticated with a given password.
    LastSignature {
        /// The time since that request.
        age_ms: i64 => "ageMillis",
        /// The address of the broker process.
        broker: String => "broker",
        /// The address of the client.
        client: String => "client",
        password: PasswordKind => "password",
        username: String => "username",
    }

    /// GET_LAST_SIGNATURES.
    LastSignatures {
        broker_name: String => "brokerName",
        signatures: Vec<LastSignature> => "signatures",
        /// From a master: the number of its slaves, which the caller must query itself. Absent from a Raft leader, which includes
        /// its followers.
        slave_count: Option<i64> => "slaveCount",
        /// The broker processes whose signatures are missing.
        missing_brokers: Vec<String> => "unasked",
        /// The users that have a former password.
        with_former_password: BTreeSet<String> => "withFormerPassword",
    }

    /// What one subject may do: AUTH_CREATE_ACL, AUTH_UPDATE_ACL, AUTH_GET_ACL, and as a list AUTH_LIST_ACL.
    AclInfo {
        policies: Vec<PolicyInfo> => "policies",
        /// `User:` and a name.
        subject: Option<String> => "subject",
    }

    /// The ACL entries of one policy type.
    PolicyInfo {
        entries: Vec<PolicyEntryInfo> => "entries",
        /// `Custom` or `Default`.
        policy_type: Option<String> => "policyType",
    }

    /// A decision about one resource.
    PolicyEntryInfo {
        actions: Vec<String> => "actions",
        /// `Allow` or `Deny`.
        decision: Option<String> => "decision",
        /// `Topic:name`, `Group:prefix*`, `Cluster:*` or `*`.
        resource: Option<String> => "resource",
        source_ips: Option<Vec<String>> => "sourceIps",
    }

    /// Trireme's addition to [`SessionCredentials`] in `innerClientAuthenticationCredentials`. RocketMQ ignores it.
    OtherSecretKey {
        /// A password that the server accepts, but does not sign with.
        other_secret_key: Option<Secret> => "otherSecretKey",
    }

    /// What a client signs with: the key `innerClientAuthenticationCredentials`.
    SessionCredentials {
        access_key: String => "accessKey",
        secret_key: Secret => "secretKey",
        security_token: Option<String> => "securityToken",
    }

    /// One account of RocketMQ 4.
    PlainAccessConfig {
        access_key: String => "accessKey",
        admin: bool => "admin",
        default_group_perm: Option<String> => "defaultGroupPerm",
        default_topic_perm: Option<String> => "defaultTopicPerm",
        group_perms: Option<Vec<String>> => "groupPerms",
        secret_key: Secret => "secretKey",
        topic_perms: Option<Vec<String>> => "topicPerms",
        white_remote_address: Option<String> => "whiteRemoteAddress",
    }

    /// GET_BROKER_CLUSTER_ACL_CONFIG.
    GetBrokerClusterAclConfigResponseBody {
        global_white_addrs: Vec<String> => "globalWhiteAddrs",
        plain_access_configs: Vec<PlainAccessConfig> => "plainAccessConfigs",
    }
}

impl LastSignatures {
    /// Adds the signatures of a follower or slave. If it has not yet replicated a user's new password, its `Current` counts as
    /// `Former`.
    pub fn merge_follower(&mut self, follower: Self) {
        for mut signature in follower.signatures {
            let is_behind = self.with_former_password.contains(&signature.username)
                && !follower.with_former_password.contains(&signature.username);
            if is_behind && signature.password == PasswordKind::Current {
                signature.password = PasswordKind::Former;
            }
            self.signatures.push(signature);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_password_of_a_follower_that_is_behind_counts_as_the_former() {
        let signature = LastSignature { username: "shop".to_owned(), ..LastSignature::default() };
        let behind = LastSignatures { signatures: vec![signature], ..LastSignatures::default() };
        let with_former_password = BTreeSet::from(["shop".to_owned()]);
        let mut all =
            LastSignatures { with_former_password: with_former_password.clone(), ..Default::default() };
        all.merge_follower(behind.clone());
        all.merge_follower(LastSignatures { with_former_password, ..behind });
        let kinds = Vec::from_iter(all.signatures.iter().map(|signature| signature.password));
        assert_eq!(kinds, [PasswordKind::Former, PasswordKind::Current]);
    }
}

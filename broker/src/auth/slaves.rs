//! Decides who may be a slave of this master: the brokers' user, a super user, an administrator's account, and a host in the white
//! list of accounts. Each of them can read every message through the port for clients too.

use std::net::IpAddr;

use auth::{ACCESS_KEY, AuthError, Proof};
use protocol::{RemotingCommand, RequestCode, trireme_fields};

use super::guard::AuthGuard;
use crate::request::Request;

impl AuthGuard {
    /// Whether the sender of this proof may copy the log.
    pub(crate) fn admits_slave(&self, name: &str, proof: Proof<'_>, host: IpAddr) -> Result<bool, AuthError> {
        match (&self.parts.accounts, self.inner_named(name)) {
            (Some(_), Some(inner)) => inner.check_proof(proof).map(|_| true),
            (Some(accounts), None) => {
                // Only an administrator may read the accounts.
                let code = RequestCode::GetBrokerClusterAclConfig;
                let request = RemotingCommand::request(code).with_ext(ACCESS_KEY, name);
                match accounts.current().check_proof(code, &request, proof, host) {
                    Err(AuthError::NotAdmin { .. }) => Ok(false),
                    result => result.map(|()| true),
                }
            }
            (None, inner) => {
                let user = self.user(&self.own_tables, name)?;
                self.check_proof(&user, proof)?;
                Ok(inner.is_some() || user.is_super())
            }
        }
    }

    /// Tells the log of a host from which a slave signs its requests. The slaves of RocketMQ prove nothing else.
    pub(super) fn record_slave(&self, code: RequestCode, request: &Request) {
        let is_from_slave = match code {
            RequestCode::GetAllDelayOffset => true,
            // An administrator's tools send these too, and may share the brokers' user.
            RequestCode::GetTimerCheckPoint | RequestCode::ViewMessageById => {
                let is_from_tools =
                    self.initial_user.as_ref().is_none_or(|user| user.name() == request.user());
                self.inner_named(request.user()).is_some() && !is_from_tools
            }
            _ => false,
        };
        if !is_from_slave || request.command.ext_fields.contains(trireme_fields::PROVES_PASSWORD) {
            return;
        }
        let host = request.caller.address().ip().to_canonical();
        if self.admits_slave(request.user(), request.proof(), host) == Ok(true) {
            self.parts.log.record_slave_host(host);
        }
    }
}

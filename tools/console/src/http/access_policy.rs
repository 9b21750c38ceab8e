//! Decides which HTTP requests the console serves, and as which user.
//!
//! It blocks two attacks that come through an operator's own browser:
//! - Cross-site request forgery. Cross-site API requests are refused, and a change must be JSON and have a header that
//!   another site's page cannot set.
//! - DNS rebinding, in which another site points its host name at the console to read responses. Only known host names
//!   are served. An IP address is always accepted, because it cannot be rebound.

use std::net::IpAddr;
use std::time::Instant;

use admin::console_users::ConsoleRole;
use hyper::header::{CONTENT_TYPE, COOKIE, HOST, HeaderMap, HeaderName, ORIGIN};
use net::TrustedProxies;

use crate::error::ConsoleError;
use crate::http::audit;
use crate::http::users::{ConsoleUser, Users};

/// The name of the session cookie, without the port suffix.
const COOKIE_NAME: &str = "mqconsole";
/// The header that the console's pages add to each change.
const CSRF_HEADER: &str = "x-mqconsole";

/// The header in which a browser names the origin of a request.
const FETCH_SITE: &str = "sec-fetch-site";

/// The users, the allowed host names and the role limit of a console.
#[derive(Debug)]
pub(crate) struct AccessPolicy {
    users: Option<Users>,
    proxy: Option<SignOnProxy>,
    hosts: Vec<String>,
    /// The cap on every user's role.
    role_max: ConsoleRole,
    is_https_only: bool,
}

/// A proxy that signs users in, and names them in a header.
#[derive(Debug)]
pub(crate) struct SignOnProxy {
    pub header: HeaderName,
    /// The header is ignored in requests from any other address.
    pub addresses: TrustedProxies,
}

impl SignOnProxy {
    /// The user name in the proxy's header. Repeated headers are joined into a name that no user has, because a proxy
    /// that appends its header also forwards a forged one.
    fn name(&self, headers: &HeaderMap, client: IpAddr) -> Option<String> {
        let values = headers.get_all(&self.header).iter();
        let names = Vec::from_iter(values.map(|value| String::from_utf8_lossy(value.as_bytes())));
        Some(names.join(", ")).filter(|name| !name.is_empty() && self.addresses.contains(client))
    }
}

impl AccessPolicy {
    /// Without `users`, no sign-in is required. `hosts` are the console's host names.
    pub fn new(users: Option<Users>, hosts: Vec<String>, read_only: bool) -> Self {
        let role_max = if read_only { ConsoleRole::Reader } else { ConsoleRole::Operator };
        Self { users, proxy: None, hosts, role_max, is_https_only: false }
    }

    /// Sets the trusted sign-on proxy.
    pub fn with_proxy(self, proxy: Option<SignOnProxy>) -> Self {
        Self { proxy, ..self }
    }

    /// Sets whether browsers must use `https`.
    pub fn with_https_only(self, is_https_only: bool) -> Self {
        Self { is_https_only, ..self }
    }

    /// The `Set-Cookie` value for a session token; an empty token deletes the cookie. Scripts and other sites cannot
    /// use the cookie.
    pub fn cookie(&self, headers: &HeaderMap, token: &str) -> String {
        let age = if token.is_empty() { "; Max-Age=0" } else { "" };
        // Without `Secure`, following an `http` link to the console's port would send the cookie unencrypted.
        let secure = if self.is_https_only { "; Secure" } else { "" };
        format!("{}={token}; Path=/; HttpOnly; SameSite=Strict{secure}{age}", cookie_name(headers))
    }

    /// The users; `None` when the console has no sign-in.
    pub fn users(&self) -> Option<&Users> {
        self.users.as_ref()
    }

    /// Refuses requests to a host name that is not the console's.
    pub fn check_host(&self, headers: &HeaderMap) -> Result<(), ConsoleError> {
        let name = host_name(header_text(headers, HOST.as_str()).unwrap_or_default());
        let is_known = name == "localhost"
            || name.ends_with(".localhost")
            || name.parse::<IpAddr>().is_ok()
            || self.hosts.iter().any(|host| host.eq_ignore_ascii_case(name));
        if is_known {
            Ok(())
        } else {
            Err(ConsoleError::ForeignOrigin("the console does not know this host name; add it to hostNames"))
        }
    }

    /// The user who sent the request. Without a users file, everyone is an anonymous user with the highest allowed
    /// role.
    pub fn user(
        &self,
        headers: &HeaderMap,
        client: IpAddr,
        now: Instant,
    ) -> Result<ConsoleUser, ConsoleError> {
        let Some(users) = &self.users else {
            return Ok(ConsoleUser { name: String::new(), role: self.role_max, is_proxied: false });
        };
        let user = match self.proxy.as_ref().and_then(|proxy| proxy.name(headers, client)) {
            Some(name) => users
                .proxied_user(&name, client, now)
                .inspect_err(|error| audit::sign_in_refused(&name, client, error))?,
            None => token(headers)
                .and_then(|token| users.session_user(token, now))
                .ok_or(ConsoleError::SignedOut)?,
        };
        Ok(ConsoleUser { role: user.role.min(self.role_max), ..user })
    }

    /// Refuses cross-site requests, including reads. Non-browser clients send neither `Origin` nor `Sec-Fetch-Site`,
    /// and are accepted.
    pub fn check_same_site(headers: &HeaderMap) -> Result<(), ConsoleError> {
        let host = header_text(headers, HOST.as_str()).unwrap_or_default();
        let origin = headers.get(ORIGIN).map(|_| header_text(headers, ORIGIN.as_str()).unwrap_or_default());
        let is_same_origin =
            origin.is_none_or(|origin| origin.split_once("://").is_some_and(|(_, at)| at == host));
        // "none": the user typed the address.
        let is_same_site =
            header_text(headers, FETCH_SITE).is_none_or(|site| ["same-origin", "none"].contains(&site));
        if is_same_origin && is_same_site {
            Ok(())
        } else {
            Err(ConsoleError::ForeignOrigin("the request comes from another site"))
        }
    }

    /// Refuses changes that do not come from a page of this console.
    pub fn check_csrf(headers: &HeaderMap) -> Result<(), ConsoleError> {
        let is_json = header_text(headers, CONTENT_TYPE.as_str())
            .is_some_and(|kind| kind.starts_with("application/json"));
        if !is_json || !headers.contains_key(CSRF_HEADER) {
            return Err(ConsoleError::ForeignOrigin("only the console's own pages may change anything"));
        }
        Self::check_same_site(headers)
    }
}

/// The session's token in the cookies.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    let cookies = header_text(headers, COOKIE.as_str())?.split(';').map(str::trim);
    let own_name = cookie_name(headers);
    cookies
        .filter_map(|cookie| cookie.split_once('='))
        .find(|(name, _)| *name == own_name)
        .map(|(_, value)| value)
}

/// Browsers share cookies among the ports of a host, so the name includes the port.
fn cookie_name(headers: &HeaderMap) -> String {
    let port =
        header_text(headers, HOST.as_str()).and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    port.map_or_else(|| COOKIE_NAME.to_owned(), |port| format!("{COOKIE_NAME}-{port}"))
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Strips the port and the IPv6 brackets from a `Host` value.
fn host_name(host: &str) -> &str {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split(']').next().unwrap_or_default();
    }
    host.split(':').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::Ipv4Addr;

    use daemon::Properties;
    use hyper::header::HeaderValue;

    use super::*;

    const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let header = |(name, value): &(&str, &str)| {
            (HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap())
        };
        pairs.iter().map(header).collect()
    }

    #[test]
    fn a_foreign_host_name_that_resolves_to_the_console_is_refused() {
        let policy = AccessPolicy::new(None, vec!["mq.example.com".to_owned()], false);
        for host in ["127.0.0.1:8088", "localhost:8088", "[::1]:8088", "10.0.0.7", "MQ.example.com:443"] {
            assert!(policy.check_host(&headers(&[("host", host)])).is_ok(), "{host}");
        }
        for host in ["evil.example.com", "", "127.0.0.1.evil.com", "notlocalhost"] {
            assert!(policy.check_host(&headers(&[("host", host)])).is_err(), "{host}");
        }
        assert!(policy.check_host(&HeaderMap::new()).is_err());
    }

    #[test]
    fn only_our_own_pages_change_anything() {
        let valid = [
            ("host", "localhost:8088"),
            ("origin", "http://localhost:8088"),
            ("content-type", "application/json"),
            (CSRF_HEADER, "1"),
        ];
        assert!(AccessPolicy::check_csrf(&headers(&valid)).is_ok());
        assert!(
            AccessPolicy::check_csrf(&headers(&[valid[0], valid[2], valid[3]])).is_ok(),
            "a tool sends no origin"
        );
        assert!(AccessPolicy::check_csrf(&headers(&valid[..3])).is_err());
        assert!(AccessPolicy::check_csrf(&headers(&[valid[0], valid[1], valid[3]])).is_err());
        for origin in
            ["http://evil.com", "null", "http://localhost:8089", "http://evil.com/http://localhost:8088"]
        {
            let forged = headers(&[valid[0], ("origin", origin), valid[2], valid[3]]);
            assert!(AccessPolicy::check_csrf(&forged).is_err(), "{origin}");
        }
        assert!(
            AccessPolicy::check_csrf(&headers(&[
                valid[0],
                valid[1],
                ("content-type", "text/plain"),
                valid[3]
            ]))
            .is_err()
        );
    }

    #[test]
    fn cross_site_reads_are_refused_too() {
        let host = ("host", "localhost:8088");
        for (name, value) in
            [("sec-fetch-site", "same-origin"), ("sec-fetch-site", "none"), ("accept", "*/*")]
        {
            assert!(AccessPolicy::check_same_site(&headers(&[host, (name, value)])).is_ok(), "{value}");
        }
        for (name, value) in [
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
            ("origin", "http://elsewhere.example"),
            ("origin", "null"),
        ] {
            assert!(AccessPolicy::check_same_site(&headers(&[host, (name, value)])).is_err(), "{value}");
        }
    }

    #[test]
    fn the_cookie_is_secure_if_the_console_is_https_only() {
        let policy = AccessPolicy::new(None, Vec::new(), false);
        assert!(!policy.cookie(&HeaderMap::new(), "1").contains("Secure"));
        assert!(policy.with_https_only(true).cookie(&HeaderMap::new(), "1").contains("; Secure"));
    }

    #[test]
    fn a_request_without_a_session_is_refused_and_read_only_applies_to_all_users() {
        let file = Properties::parse("ann=pw,1").unwrap();
        let directory = std::env::temp_dir().join(format!("mqconsole-users-{}", std::process::id()));
        std::fs::write(&directory, file.to_text()).unwrap();
        let now = Instant::now();
        for read_only in [false, true] {
            let policy = AccessPolicy::new(Some(Users::read(&directory).unwrap()), Vec::new(), read_only);
            assert!(policy.user(&HeaderMap::new(), LOCALHOST, now).is_err());
            let token = policy.users().unwrap().sign_in("ann", "pw", now).unwrap();
            let cookie = format!("other=1; {COOKIE_NAME}={token}");
            let role = policy.user(&headers(&[("cookie", &cookie)]), LOCALHOST, now).unwrap().role;
            assert_eq!(role, if read_only { ConsoleRole::Reader } else { ConsoleRole::Operator });
        }
        std::fs::remove_file(&directory).unwrap();
        let anyone =
            AccessPolicy::new(None, Vec::new(), true).user(&HeaderMap::new(), LOCALHOST, now).unwrap();
        assert_eq!(anyone.role, ConsoleRole::Reader);
    }

    #[test]
    fn only_a_trusted_proxy_names_a_user_and_the_file_gives_the_role() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "ann=pw,1\ndev=,observer\n").unwrap();
        let header = HeaderName::from_static("x-user");
        let proxy = SignOnProxy { header, addresses: TrustedProxies::parse("10.0.0.0/24").unwrap() };
        let policy = AccessPolicy::new(Some(Users::read(file.path()).unwrap()), Vec::new(), false)
            .with_proxy(Some(proxy));
        let now = Instant::now();
        let trusted = IpAddr::from([10, 0, 0, 7]);
        let role =
            |pairs: &[(&str, &str)], client| policy.user(&headers(pairs), client, now).map(|user| user.role);
        let dev = ("x-user", "dev");
        assert_eq!(role(&[dev], trusted).unwrap(), ConsoleRole::Observer);
        assert_matches!(role(&[dev], LOCALHOST), Err(ConsoleError::SignedOut));
        assert_matches!(role(&[("x-user", "")], trusted), Err(ConsoleError::SignedOut));
        assert_matches!(role(&[("x-user", "eve")], trusted), Err(ConsoleError::UnlistedUser { .. }));
        assert_matches!(role(&[("x-user", "ann"), dev], trusted), Err(ConsoleError::UnlistedUser { .. }));

        let cookie = format!("{COOKIE_NAME}={}", policy.users().unwrap().sign_in("ann", "pw", now).unwrap());
        let cookie = ("cookie", cookie.as_str());
        assert_eq!(role(&[cookie], trusted).unwrap(), ConsoleRole::Operator);
        assert_eq!(role(&[cookie, dev], LOCALHOST).unwrap(), ConsoleRole::Operator);
        assert_eq!(role(&[cookie, dev], trusted).unwrap(), ConsoleRole::Observer);
    }
}

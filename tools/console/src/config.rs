//! The console's configuration, from a properties file and `--set`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use auth::Credentials;
use config::MetricsExporter;
use daemon::Secret;
use daemon::config::{effective, host_ip};
use daemon::tls::{TlsKeys, TlsServerMode};
use daemon::{BindReport, Binding, DaemonError, Properties};
use hyper::header::HeaderName;
use hyper::http::uri::Authority;
use net::TrustedProxies;

use crate::error::ConsoleError;
use crate::http::{AccessPolicy, SignOnProxy, Users};

daemon::settings! {
    /// The console's own keys.
    pub struct ConsoleKeys {
        /// Semicolon-separated name server addresses.
        namesrv_addr: String = String::from("127.0.0.1:9876"), "namesrvAddr", important;
        /// User name with which the console signs its requests to brokers and name servers.
        access_key: String = String::new(), "accessKey", important;
        /// Password of the user in accessKey.
        secret_key: Secret = Secret::default(), "secretKey", important;
        /// IP address to listen on. An address that other hosts can reach requires usersFile or openToAll.
        bind_address: String = String::from("127.0.0.1"), "bindAddress", important;
        /// TCP port of the web interface; 0 picks a free port.
        listen_port: u16 = 8088, "listenPort", important;
        /// File of console users, as in RocketMQ's dashboard: one line `name=password` per read-only user,
        /// `name=password,1` per user who may make changes, `name=password,observer` per user who sees no messages.
        /// A change needs no restart. If empty, no sign-in is required.
        users_file: String = String::new(), "usersFile", important, path;
        /// Whether a missing usersFile is created, with the user `admin` and a generated password.
        make_users_file: bool = false, "makeUsersFile";
        /// Whether the password that makeUsersFile generates is printed to stdout. `mqconsole --printUsers` shows it later.
        print_generated_password: bool = true, "printGeneratedPassword";
        /// HTTP header in which a sign-on proxy names the user, such as `X-Forwarded-User`. Requires usersFile and trustedProxies.
        user_header: String = String::new(), "userHeader";
        /// Addresses of the sign-on proxies. From any other address, userHeader is ignored.
        trusted_proxies: TrustedProxies = TrustedProxies::default(), "trustedProxies";
        /// Whether the console may listen on an address that other hosts can reach without a usersFile.
        open_to_all: bool = false, "openToAll";
        /// Whether the console is read-only for every user.
        read_only: bool = false, "readOnly", important;
        /// Semicolon-separated host names under which the console may be accessed, in addition to IP addresses and
        /// localhost.
        host_names: String = String::new(), "hostNames", semicolons;
        /// Whether the console measures availability: once a second, it sends a message to each broker name and reads it back.
        probe: bool = false, "probeEnable", important;
        /// The `host:port` at which applications use gRPC. If set, the probe also sends and reads a message there. Failures count after the first success.
        probe_grpc_address: String = String::new(), "probeGrpcAddress", important;
        /// `PROM` serves the findings of `mqadmin doctor` and the results of the probe as Prometheus metrics over HTTP; `DISABLE` turns the endpoint off.
        metrics_exporter: MetricsExporter = MetricsExporter::Disable, "metricsExporterType";
        /// IP address of the Prometheus metrics endpoint. If empty, all interfaces.
        metrics_host: String = String::new(), "metricsPromExporterHost";
        /// TCP port of the Prometheus metrics endpoint.
        metrics_port: u16 = 5560, "metricsPromExporterPort";
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Config {
    pub(crate) console: ConsoleKeys,
    /// TLS settings, for both browsers and the cluster.
    pub(crate) tls: TlsKeys,
}

impl Config {
    /// Parses and validates a configuration.
    pub(crate) fn parse(properties: &Properties) -> Result<(Self, BindReport), DaemonError> {
        let Self { mut console, mut tls } = Self::default();
        let binding = Binding::new(properties).bind(&mut console).bind(&mut tls);
        let is_address = host_ip(&console.bind_address).is_some();
        let bound =
            binding.check(is_address, "bindAddress", &console.bind_address, "an IP address of this machine");
        let host = &console.metrics_host;
        let is_host = host.is_empty() || host_ip(host).is_some();
        let bound = bound.check(
            is_host,
            "metricsPromExporterHost",
            host,
            "an IP address of this machine, or nothing",
        );
        let servers = &console.namesrv_addr;
        let is_list = servers.split([';', ',']).all(daemon::is_single_list_item);
        let bound = bound.check(is_list, "namesrvAddr", servers, "host:port;host:port");
        let grpc_address = console.probe_grpc_address.trim();
        let has_host_and_port = |address: Authority| {
            !address.host().is_empty() && address.port_u16().is_some_and(|port| port > 0)
        };
        let is_grpc_address = grpc_address.is_empty() || grpc_address.parse().is_ok_and(has_host_and_port);
        let bound =
            bound.check(is_grpc_address, "probeGrpcAddress", grpc_address, "one host:port, or nothing");
        let header = console.user_header.trim();
        let is_usable = if console.trusted_proxies == TrustedProxies::default() {
            header.is_empty()
        } else {
            HeaderName::try_from(header).is_ok() && !console.users_file.trim().is_empty()
        };
        let expected = "the name of an HTTP header, together with trustedProxies and usersFile";
        let bound = bound.check(is_usable, "userHeader", header, expected);
        Ok((Self { console, tls }, bound.finish()?))
    }

    /// The effective settings, or only the important ones.
    pub(crate) fn effective(&self, important_only: bool) -> Properties {
        effective(&[&self.console, &self.tls], important_only)
    }

    /// The credentials that sign the console's requests.
    pub(crate) fn credentials(&self) -> Option<Credentials> {
        let keys = &self.console;
        (!keys.access_key.is_empty()).then(|| Credentials::new(&keys.access_key, keys.secret_key.text()))
    }

    /// The listen address of the web interface.
    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::new(
            host_ip(&self.console.bind_address).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            self.console.listen_port,
        )
    }

    /// The address of the metrics page, if it is enabled.
    pub(crate) fn metrics_address(&self) -> Option<SocketAddr> {
        let keys = &self.console;
        let host = host_ip(&keys.metrics_host).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        (keys.metrics_exporter == MetricsExporter::Prom).then(|| SocketAddr::new(host, keys.metrics_port))
    }

    /// Whether browsers have to use `https`.
    pub(crate) fn is_https_only(&self) -> bool {
        self.tls.mode == TlsServerMode::Enforcing
    }

    /// Creates a missing users file if `makeUsersFile` is set, and returns the new password of `admin`.
    pub(crate) fn create_users_file(&self) -> Result<Option<String>, ConsoleError> {
        let file = self.console.users_file.trim();
        if self.console.make_users_file && !file.is_empty() {
            Users::create_file(Path::new(file))
        } else {
            Ok(None)
        }
    }

    /// Builds the access policy. A non-loopback address requires `usersFile` or `openToAll=true`.
    pub(crate) fn access_policy(&self) -> Result<AccessPolicy, ConsoleError> {
        let keys = &self.console;
        let file = keys.users_file.trim();
        let users = if file.is_empty() { None } else { Some(Users::read(Path::new(file))?) };
        if users.is_none() && !keys.open_to_all && !self.address().ip().is_loopback() {
            return Err(ConsoleError::PublicWithoutUsers { address: self.address() });
        }
        let hosts = keys.host_names.split(';').map(str::trim).filter(|name| !name.is_empty());
        let policy = AccessPolicy::new(users, hosts.map(str::to_owned).collect(), keys.read_only);
        let header = HeaderName::try_from(keys.user_header.trim()).ok();
        let proxy = header.map(|header| SignOnProxy { header, addresses: keys.trusted_proxies.clone() });
        Ok(policy.with_https_only(self.is_https_only()).with_proxy(proxy))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn policy_of(text: &str) -> Result<AccessPolicy, ConsoleError> {
        Config::parse(&Properties::parse(text).unwrap()).unwrap().0.access_policy()
    }

    #[test]
    fn an_address_that_others_can_reach_needs_users_or_open_to_all() {
        assert!(policy_of("").is_ok());
        assert!(policy_of("bindAddress=::1").is_ok());
        assert_matches!(policy_of("bindAddress=0.0.0.0"), Err(ConsoleError::PublicWithoutUsers { .. }));
        assert!(policy_of("bindAddress=0.0.0.0\nopenToAll=true").is_ok());
        assert_matches!(policy_of("usersFile=/no/such/file"), Err(ConsoleError::UsersFile { .. }));
    }

    #[test]
    fn the_grpc_address_of_the_probe_is_one_host_with_a_port() {
        let is_valid =
            |value| Config::parse(&Properties::parse(&format!("probeGrpcAddress={value}")).unwrap()).is_ok();
        assert!(["", "mq:8081", "10.0.0.9:8081 ", "[::1]:8081"].into_iter().all(is_valid));
        assert!(!["mq", ":8081", "mq:0", "http://mq:8081", "mq0:8081;mq1:8081"].into_iter().any(is_valid));
    }

    #[test]
    fn a_sign_on_proxy_needs_its_header_its_addresses_and_users() {
        let is_valid = |lines: &[&str]| Config::parse(&Properties::parse(&lines.join("\n")).unwrap()).is_ok();
        let header = "userHeader=X-Forwarded-User";
        let proxies = "trustedProxies=10.0.0.7,10.1.0.0/16";
        let users = "usersFile=/users";
        assert!(is_valid(&[header, proxies, users]));
        assert!(!is_valid(&[header, proxies]));
        assert!(!is_valid(&[header, users]));
        assert!(!is_valid(&[proxies, users]));
        assert!(!is_valid(&["userHeader=X-User: ann", proxies, users]));
    }
}

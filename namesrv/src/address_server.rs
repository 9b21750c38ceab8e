//! The address server: gives the list of name servers to clients that are configured without one.
//!
//! RocketMQ's clients fetch `http://<domain>:8080/rocketmq/nsaddr` at startup and every two minutes. So a name server
//! can be replaced without reconfiguring clients: `mqadmin updateNamesrvConfig -k addressServerList` is enough.

use daemon::{PLAIN_TEXT, Page, PageRequest};

use crate::config::Config;

/// Clients append their `rocketmq.namesrv.domain.subgroup` and their unit name. Source: RocketMQ 5.3.3 `MixAll.getWSAddr`.
const PATH: &str = "/rocketmq/";

/// Responds to one HTTP request with `addressServerList`, or with this name server's own address if that is empty.
pub(crate) fn page(config: &Config, request: PageRequest<'_>) -> Page {
    if !request.path.starts_with(PATH) {
        return Page::Missing("name servers are at /rocketmq/nsaddr\n");
    }
    let listed = config.namesrv.address_server_list.trim();
    if !listed.is_empty() {
        return Page::Text(PLAIN_TEXT, listed.to_owned());
    }
    match host_of(request.host) {
        "" => Page::Failed("addressServerList is empty, and the request names no host\n"),
        host => Page::Text(PLAIN_TEXT, format!("{host}:{}", config.netty.listen_port)),
    }
}

/// A host without its port; an IPv6 address keeps its brackets.
fn host_of(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn respond(list: &str, path: &str, host: &str) -> Page {
        let mut config = Config::default();
        config.namesrv.address_server_list = list.to_owned();
        page(&config, PageRequest { path, host })
    }

    #[test]
    fn clients_get_the_list() {
        let listed = Page::Text(PLAIN_TEXT, "a:9876;b:9876".to_owned());
        assert_eq!(respond("a:9876;b:9876", "/rocketmq/nsaddr", "ns:8080"), listed);
        assert_eq!(respond("a:9876;b:9876", "/rocketmq/nsaddr-unit1", ""), listed);
        assert_matches!(respond("a:9876", "/other", "ns"), Page::Missing(_));
    }

    #[test]
    fn without_a_list_it_is_the_host_that_the_client_knows() {
        for (host, listed) in
            [("ns:8080", "ns:9876"), ("ns", "ns:9876"), ("[::1]:8080", "[::1]:9876"), ("[::1]", "[::1]:9876")]
        {
            assert_eq!(respond("", "/rocketmq/nsaddr", host), Page::Text(PLAIN_TEXT, listed.to_owned()));
        }
        assert_matches!(respond("", "/rocketmq/nsaddr", ""), Page::Failed(_));
    }
}

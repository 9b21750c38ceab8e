//! Raft groups that know their members and name servers by host names, while DNS is slow, stale or failing.

use std::net::IpAddr;
use std::time::Duration;

use diagnostics::{Diagnostics, UnreachableLeader};
use doubles::MemDisk;
use net::DnsFault;
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use crate::group_names::name_server;
use crate::support::send_request;
use crate::test_cluster::{TestCluster, host};

const NAMES: [&str; 3] = ["mq0", "mq1", "mq2"];
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
const BY_DNS: [(&str, &str); 2] = [("namesrvAddr", "names:9876"), ("fetchNameSrvAddrByDnsLookup", "true")];

fn unstarted(extra: &[(&'static str, &'static str)]) -> TestCluster {
    let mut cluster = TestCluster::unstarted(extra);
    cluster.peers = "n0-mq0:40911;n1-mq1:40911;n2-mq2:40911".to_owned();
    (0..3).for_each(|number| cluster.memory_network().set_dns_record(NAMES[number], &[host(number)]));
    cluster
}

fn set_fault(cluster: &TestCluster, fault: Option<DnsFault>) {
    (0..3).for_each(|number| cluster.memory_network().set_dns_fault(host(number), fault));
}

/// Starts a Raft group with leader n0. Only n0 resolves its own `brokerIP1` to `ip`.
async fn start_with_leader_resolving_to(ip: IpAddr) -> TestCluster {
    let mut cluster = unstarted(&[("bindAddress", "0.0.0.0")]);
    cluster.memory_network().set_dns_record(NAMES[0], &[ip]);
    cluster.memory_network().set_dns_fault(host(0), Some(DnsFault::Stale));
    cluster.memory_network().set_dns_record(NAMES[0], &[host(0)]);
    for (number, name) in NAMES.into_iter().enumerate() {
        cluster.set_config("brokerIP1", name);
        cluster.start_replica(number).await;
    }
    sleep(Duration::from_secs(10)).await;
    cluster.transfer_leader_to(0).await;
    sleep(Duration::from_secs(2)).await;
    cluster
}

async fn unreachable_leader(cluster: &TestCluster, number: usize) -> Option<UnreachableLeader> {
    let response = cluster.client(number).call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    serde_json::from_slice::<Diagnostics>(&response.body).unwrap().replication.unreachable_leader
}

async fn assert_all_serve_through_n0(cluster: &TestCluster) {
    for number in 0..3 {
        let response = cluster.client(number).call(send_request("TopicA", 0, "m", "")).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        assert!(response.ext_fields.get("msgId").unwrap().starts_with("0A000001"), "the id names the leader");
        assert_eq!(unreachable_leader(cluster, number).await, None);
    }
}

async fn failover_time(fault: Option<DnsFault>) -> Duration {
    let cluster = unstarted(&[]).start_all().await;
    sleep(Duration::from_secs(10)).await;
    set_fault(&cluster, fault);
    sleep(Duration::from_secs(33)).await;
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others.iter().for_each(|other| cluster.memory_network().refuse(host(leader), host(*other)));
    let started = Instant::now();
    while !cluster.is_leader(others[0]).await && !cluster.is_leader(others[1]).await {
        assert!(started.elapsed() < Duration::from_secs(30), "no leader with {fault:?}");
    }
    for other in others {
        cluster.client(other).send("TopicA", 0, "m", "").await;
    }
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_failover_does_not_wait_for_dns() {
    let usual = failover_time(None).await;
    for fault in [DnsFault::Slow(DNS_TIMEOUT), DnsFault::Failing(DNS_TIMEOUT * 2)] {
        let took = failover_time(Some(fault)).await;
        assert!(took < usual + Duration::from_millis(150), "{took:?} with {fault:?}, {usual:?} without");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_is_bootstrapped_although_each_lookup_outlasts_the_connect_timeout() {
    let cluster = unstarted(&[]);
    set_fault(&cluster, Some(DnsFault::Slow(DNS_TIMEOUT)));
    let cluster = cluster.start_all().await;
    cluster.client(cluster.leader().await).send("TopicA", 0, "m", "").await;
}

#[tokio::test(start_paused = true)]
async fn followers_report_a_stale_address_of_their_leader_until_its_cache_expires() {
    // Nothing listens at the first address, and the second now belongs to a follower.
    for former in [host(50), host(1)] {
        let cluster = start_with_leader_resolving_to(former).await;
        for follower in [1, 2] {
            assert_eq!(
                unreachable_leader(&cluster, follower).await.unwrap().address,
                format!("{former}:10911")
            );
        }
        set_fault(&cluster, None);
        sleep(Duration::from_secs(2)).await;
        assert_all_serve_through_n0(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_corrects_its_address_too() {
    let cluster = start_with_leader_resolving_to(host(1)).await;
    cluster.transfer_leader_to(1).await;
    set_fault(&cluster, None);
    sleep(Duration::from_secs(3)).await;
    cluster.client(0).send("TopicA", 0, "m", "").await;
    let response = cluster.client(1).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    assert_eq!(RaftStatusBody::decode(&response.body).unwrap().peers[0].broker_address, cluster.address(0));
}

#[tokio::test(start_paused = true)]
async fn a_replica_whose_name_is_a_loopback_address_announces_its_outward_one() {
    assert_all_serve_through_n0(&start_with_leader_resolving_to([127, 0, 1, 1].into()).await).await;
}

#[tokio::test(start_paused = true)]
async fn brokers_register_at_each_address_of_a_name_and_keep_them_while_dns_fails() {
    for (keys, first, later) in [(&BY_DNS[..], [3, 3, 0], [0, 3, 3]), (&BY_DNS[..1], [3, 0, 0], [3, 0, 0])] {
        let cluster = unstarted(keys);
        let servers = [100, 101, 102].map(|machine| name_server(&cluster, machine, &MemDisk::new()));
        let registered = async || {
            sleep(Duration::from_secs(13)).await;
            servers.each_ref().map(|server| server.broker_count())
        };
        cluster.memory_network().set_dns_record("names", &[host(100), host(101)]);
        let cluster = cluster.start_all().await;
        assert_eq!(registered().await, first);
        cluster.memory_network().set_dns_record("names", &[host(101), host(102)]);
        assert_eq!(registered().await, later);
        set_fault(&cluster, Some(DnsFault::Failing(Duration::ZERO)));
        assert_eq!(registered().await, later);
    }
}

#[tokio::test(start_paused = true)]
async fn two_empty_members_bootstrap_no_group_while_they_look_up_the_name_server() {
    for keys in [&BY_DNS[..], &BY_DNS[..1]] {
        let cluster = TestCluster::unstarted(keys);
        let _server = name_server(&cluster, 100, &MemDisk::new());
        cluster.memory_network().set_dns_record("names", &[host(100)]);
        let mut cluster = cluster.start_all().await;
        cluster.client(cluster.leader().await).send("TopicA", 0, "m", "").await;
        sleep(Duration::from_secs(3)).await;
        for number in 0..3 {
            cluster.stop_replica(number).await;
            cluster.memory_network().shut_down_host(host(number));
        }
        set_fault(&cluster, Some(DnsFault::Slow(Duration::from_secs(60))));
        for number in [0, 1] {
            cluster.wipe_disk(number);
            cluster.start_replica(number).await;
        }
        for _ in 0..90 {
            sleep(Duration::from_secs(1)).await;
            assert!(!cluster.is_leader(0).await && !cluster.is_leader(1).await, "{keys:?}");
        }
    }
}

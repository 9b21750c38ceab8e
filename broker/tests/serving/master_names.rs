//! Which store owns a classic broker's name: next to a second store, after a lost disk, and in ordinary cases that must
//! not wait.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Config, StartParams};
use daemon::Properties;
use disk::Disk;
use doubles::MemDisk;
use namesrv::NameServer;
use net::{MemoryNetwork, Network};
use protocol::body::{Body, ClusterInfo, RegisterBrokerBody};
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use tokio::time::{Instant, sleep};

use crate::loss_epochs::{count_new_from, send};
use crate::simulated::{START_MS, copy_dir};
use crate::support::{Client, open_name_server_config, send_request, stop, wait_until};

const NAME_SERVER_HOST: u8 = 100;
const CLIENT_HOST: u8 = 101;
const OTHER_NAME_SERVER_HOST: u8 = 102;
const BOTH_NAME_SERVERS: (&str, &str) = ("namesrvAddr", "10.0.0.100:9876;10.0.0.102:9876");
const SLAVE: [(&str, &str); 2] = [("brokerRole", "SLAVE"), ("brokerId", "1")];
const GROUP: [(&str, &str); 4] = [
    ("enableDLegerCommitLog", "true"),
    ("dLegerGroup", "a"),
    ("dLegerPeers", "n0-10.0.0.2:40911"),
    ("dLegerSelfId", "n0"),
];
/// Longer than the broker's registration retry interval of 2 s.
const REGISTRATION_RETRY_WAIT: Duration = Duration::from_secs(3);

struct Fixture {
    runtime: Runtime,
    memory_network: MemoryNetwork,
    name_server_disk: MemDisk,
    name_server: Option<NameServer>,
}

fn host(machine: u8) -> IpAddr {
    [10, 0, 0, machine].into()
}

fn address(machine: u8) -> String {
    format!("{}:10911", host(machine))
}

fn copy_disk(disk: &MemDisk) -> MemDisk {
    let other = MemDisk::new();
    copy_dir(disk, &other, Path::new("/store"));
    other
}

impl Fixture {
    /// Starts a name server, and a master with three messages on machine 1.
    async fn start_serving() -> (Self, Broker, MemDisk) {
        let mut fixture = Self {
            runtime: Runtime::simulated(7, START_MS),
            memory_network: MemoryNetwork::new(7),
            name_server_disk: MemDisk::new(),
            name_server: None,
        };
        fixture.start_name_server();
        let disk = MemDisk::new();
        let master = fixture.start(1, &disk, &[]).await;
        send(&fixture.client(1), 3, "old").await;
        sleep(Duration::from_secs(10)).await;
        (fixture, master, disk)
    }

    fn network(&self, machine: u8) -> Network {
        Network::Memory { network: self.memory_network.clone(), host: host(machine) }
    }

    fn start_name_server(&mut self) {
        let disk = Arc::new(self.name_server_disk.clone());
        let started = NameServer::start(
            open_name_server_config(),
            &self.runtime,
            &self.network(NAME_SERVER_HOST),
            disk,
        );
        self.name_server = Some(started.unwrap());
    }

    fn other_name_server(&self, disk: &MemDisk) -> NameServer {
        let disk = Arc::new(disk.clone());
        NameServer::start(
            open_name_server_config(),
            &self.runtime,
            &self.network(OTHER_NAME_SERVER_HOST),
            disk,
        )
        .unwrap()
    }

    async fn stop_name_server(&mut self) {
        self.name_server.take().unwrap().stop().await;
    }

    async fn start(&self, machine: u8, disk: &MemDisk, extra: &[(&str, &str)]) -> Broker {
        let mut keys = Properties::from_iter([
            ("storePathRootDir", "/store"),
            ("brokerName", "broker-a"),
            ("openToAll", "true"),
            ("namesrvAddr", "10.0.0.100:9876"),
            ("mappedFileSizeCommitLog", "8388608"),
            ("handOverWaitTimeSeconds", "0"),
        ]);
        keys.insert("brokerIP1", host(machine).to_string());
        extra.iter().for_each(|(key, value)| keys.insert(*key, *value));
        let start = StartParams {
            disk: Arc::new(disk.clone()),
            runtime: self.runtime.clone(),
            network: self.network(machine),
            ..StartParams::new(Config::parse(&keys).unwrap().0)
        };
        Broker::start(start).await.unwrap()
    }

    /// Lets a slave on machine 2 copy the master's log, stops it, and returns its disk.
    async fn stopped_slave(&self, master: &Broker) -> MemDisk {
        let disk = MemDisk::new();
        let slave = self.start(2, &disk, &SLAVE).await;
        wait_until("it has the log", || slave.parts().store.applied() == master.parts().store.applied())
            .await;
        sleep(Duration::from_secs(20)).await;
        stop(slave).await;
        disk
    }

    fn client(&self, machine: u8) -> Client {
        Client::with_network(self.network(CLIENT_HOST), &address(machine))
    }

    fn name_server_client(&self) -> Client {
        Client::with_network(self.network(CLIENT_HOST), "10.0.0.100:9876")
    }

    /// The address of broker id 0 at the name server.
    async fn routed_master(&self) -> Option<String> {
        self.routed_master_at(NAME_SERVER_HOST).await
    }

    async fn routed_master_at(&self, name_server: u8) -> Option<String> {
        let client = Client::with_network(self.network(CLIENT_HOST), &format!("{}:9876", host(name_server)));
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        let info = ClusterInfo::decode(&client.call(request).await.body).unwrap();
        info.broker_addr_table.get("broker-a")?.broker_addrs.get(&0).cloned()
    }

    /// Asserts that the routed master stays `expected` for `seconds`.
    async fn assert_route_stays(&self, expected: Option<String>, seconds: u64) {
        for _ in 0..seconds {
            assert_eq!(self.routed_master().await, expected);
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn forget_broker(&self) {
        let request = RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", "broker-a");
        assert_eq!(self.name_server_client().call(request).await.code, 0);
        sleep(REGISTRATION_RETRY_WAIT).await;
    }

    async fn restart_name_server(&mut self) {
        sleep(Duration::from_secs(1)).await;
        self.stop_name_server().await;
        self.start_name_server();
    }

    async fn send_code(&self, machine: u8) -> i32 {
        self.client(machine).call(send_request("TopicA", 0, "new", "")).await.code
    }

    /// Whether a loss epoch moves back a consumer that reached offset 2 in another log.
    async fn has_foreign_epoch(&self, machine: u8) -> bool {
        self.client(machine).pull("G", "TopicA", 0, 2).await.code == 21
    }
}

/// A master's registration without a store id, as RocketMQ sends it.
fn plain_registration(machine: u8) -> RemotingCommand {
    RemotingCommand::request(RequestCode::RegisterBroker)
        .with_ext("clusterName", "DefaultCluster")
        .with_ext("brokerName", "broker-a")
        .with_ext("brokerAddr", &address(machine))
        .with_ext("haServerAddr", "")
        .with_ext("brokerId", "0")
        .with_body(RegisterBrokerBody::default().encode())
}

#[tokio::test(start_paused = true)]
async fn a_second_store_gets_no_route_and_no_message_also_while_a_server_restarts() {
    for is_clone in [false, true] {
        let (mut fixture, master, disk) = Fixture::start_serving().await;
        let other = if is_clone { copy_disk(&disk) } else { MemDisk::new() };
        let second = fixture.start(2, &other, &[]).await;
        fixture.assert_route_stays(Some(address(1)), 40).await;
        assert_eq!(fixture.send_code(2).await, 14);

        stop(master).await;
        fixture.assert_route_stays(None, 100).await;
        let master = fixture.start(1, &disk, &[]).await;
        fixture.assert_route_stays(Some(address(1)), 5).await;

        for has_file in [true, false] {
            fixture.stop_name_server().await;
            sleep(REGISTRATION_RETRY_WAIT).await;
            assert_eq!((fixture.send_code(1).await, fixture.send_code(2).await), (0, 14));
            if !has_file {
                fixture.name_server_disk = MemDisk::new();
            }
            // The second broker registers first.
            fixture.memory_network.refuse(host(1), host(NAME_SERVER_HOST));
            fixture.start_name_server();
            sleep(Duration::from_millis(1_900)).await;
            fixture.memory_network.repair(host(1), host(NAME_SERVER_HOST));
            sleep(REGISTRATION_RETRY_WAIT).await;
            fixture.assert_route_stays(Some(address(1)), 10).await;
        }
        assert!(!fixture.has_foreign_epoch(1).await);
        stop(second).await;
        assert_eq!(fixture.routed_master().await, Some(address(1)));
        stop(master).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lasting_contender_gets_the_name_only_from_an_operator() {
    let (mut fixture, master, _) = Fixture::start_serving().await;
    let other = MemDisk::new();
    let second = fixture.start(2, &other, &[]).await;
    sleep(Duration::from_secs(310)).await;
    stop(second).await;
    stop(master).await;
    fixture.stop_name_server().await;
    fixture.start_name_server();
    let _second = fixture.start(2, &other, &[]).await;
    fixture.assert_route_stays(None, 200).await;
    fixture.forget_broker().await;
    send(&fixture.client(2), 5, "new").await;
    assert_eq!(count_new_from(&fixture.client(2), "G", 3).await, 5);
}

#[tokio::test(start_paused = true)]
async fn a_replacement_that_starts_a_little_early_gets_the_name_by_itself() {
    let (fixture, master, _) = Fixture::start_serving().await;
    let _second = fixture.start(2, &MemDisk::new(), &[]).await;
    sleep(Duration::from_secs(30)).await;
    stop(master).await;
    sleep(Duration::from_secs(120) + REGISTRATION_RETRY_WAIT).await;
    assert_eq!(fixture.routed_master().await, Some(address(2)));
    assert_eq!(fixture.send_code(2).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_empty_disk_starts_an_epoch_and_so_does_the_return_of_the_first_one() {
    let (mut fixture, master, disk) = Fixture::start_serving().await;
    assert!(!fixture.has_foreign_epoch(1).await, "a first start begins none");
    stop(master).await;
    fixture.stop_name_server().await;
    fixture.start_name_server();
    let empty = MemDisk::new();
    let master = fixture.start(1, &empty, &[]).await;
    assert_eq!(fixture.routed_master().await, Some(address(1)));
    send(&fixture.client(1), 5, "new").await;
    stop(master).await;
    let master = fixture.start(1, &empty, &[]).await;
    assert_eq!(count_new_from(&fixture.client(1), "G", 3).await, 5);
    stop(master).await;
    let _master = fixture.start(1, &disk, &[]).await;
    fixture.forget_broker().await;
    assert!(fixture.has_foreign_epoch(1).await);
}

#[tokio::test(start_paused = true)]
async fn a_superseded_store_waits_until_the_messages_of_its_successor_are_given_up() {
    let (mut fixture, master, real) = Fixture::start_serving().await;
    stop(master).await;
    let unmounted = MemDisk::new();
    let master = fixture.start(1, &unmounted, &[]).await;
    send(&fixture.client(1), 1, "new").await;
    sleep(Duration::from_millis(50)).await;
    // The name server gets no further report from this store.
    fixture.memory_network.refuse(host(1), host(NAME_SERVER_HOST));
    stop(master).await;
    fixture.memory_network.repair(host(1), host(NAME_SERVER_HOST));
    // An empty store that runs in between changes nothing.
    stop(fixture.start(1, &MemDisk::new(), &[]).await).await;
    fixture.restart_name_server().await;

    let master = fixture.start(1, &real, &[]).await;
    fixture.assert_route_stays(None, 200).await;
    assert_eq!(fixture.send_code(1).await, 14);
    stop(master).await;
    let master = fixture.start(1, &unmounted, &[]).await;
    assert_eq!(fixture.routed_master().await, Some(address(1)));
    assert_eq!(count_new_from(&fixture.client(1), "G", 0).await, 1);
    stop(master).await;

    let master = fixture.start(1, &real, &[]).await;
    fixture.forget_broker().await;
    assert_eq!((fixture.routed_master().await, fixture.send_code(1).await), (Some(address(1)), 0));
    stop(master).await;
    let _master = fixture.start(1, &unmounted, &[]).await;
    fixture.assert_route_stays(None, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_stops_right_after_its_first_message_still_reports_it() {
    let (fixture, master, real) = Fixture::start_serving().await;
    stop(master).await;
    let master = fixture.start(1, &MemDisk::new(), &[]).await;
    // The master's next attempt is due 2 s after this one has failed.
    fixture.memory_network.refuse(host(1), host(NAME_SERVER_HOST));
    sleep(Duration::from_millis(100)).await;
    send(&fixture.client(1), 1, "new").await;
    fixture.memory_network.repair(host(1), host(NAME_SERVER_HOST));
    stop(master).await;
    let _master = fixture.start(1, &real, &[]).await;
    fixture.assert_route_stays(None, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_backup_does_not_wait_for_the_successor_of_its_original() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    stop(master).await;
    let master = fixture.start(1, &MemDisk::new(), &[]).await;
    send(&fixture.client(1), 5, "new").await;
    sleep(REGISTRATION_RETRY_WAIT).await;
    stop(master).await;
    disk::replace_file(&disk, &Path::new("/store").join(store_dir::marker::RESTORED), b"").unwrap();
    let _restored = fixture.start(1, &disk, &[]).await;
    assert_eq!((fixture.routed_master().await, fixture.send_code(1).await), (Some(address(1)), 0));
}

#[tokio::test(start_paused = true)]
async fn a_store_without_messages_supersedes_no_store_and_hides_no_predecessor() {
    for returns in [true, false] {
        let (mut fixture, master, disk) = Fixture::start_serving().await;
        stop(master).await;
        stop(fixture.start(1, &MemDisk::new(), &[]).await).await;
        fixture.restart_name_server().await;
        let _master = fixture.start(1, &if returns { disk } else { MemDisk::new() }, &[]).await;
        assert_eq!(fixture.routed_master().await, Some(address(1)));
        send(&fixture.client(1), 5, "new").await;
        assert_eq!(fixture.has_foreign_epoch(1).await, !returns);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_pod_has_the_name_within_seconds_after_the_old_one_has_stopped() {
    for overlap in [1, 30] {
        let (fixture, master, disk) = Fixture::start_serving().await;
        stop(master).await;
        let _other = fixture.other_name_server(&MemDisk::new());
        let master = fixture.start(1, &disk, &[BOTH_NAME_SERVERS]).await;
        sleep(Duration::from_secs(10)).await;
        let _new = fixture.start(2, &MemDisk::new(), &[BOTH_NAME_SERVERS]).await;
        fixture.assert_route_stays(Some(address(1)), overlap).await;
        stop(master).await;
        sleep(Duration::from_secs(8)).await;
        assert_eq!(
            [fixture.routed_master().await, fixture.routed_master_at(OTHER_NAME_SERVER_HOST).await],
            [2, 2].map(|to| Some(address(to)))
        );
        send(&fixture.client(2), 5, "new").await;
        assert_eq!(count_new_from(&fixture.client(2), "G", 3).await, 5);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_the_name_server_makes_no_newcomer_of_a_contender() {
    for has_file in [true, false] {
        let (mut fixture, master, _) = Fixture::start_serving().await;
        let _second = fixture.start(2, &MemDisk::new(), &[]).await;
        sleep(Duration::from_secs(60)).await;
        if !has_file {
            fixture.name_server_disk = MemDisk::new();
        }
        fixture.restart_name_server().await;
        sleep(Duration::from_secs(10)).await;
        stop(master).await;
        fixture.assert_route_stays(None, 100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_master_serves_without_its_name_server_and_starts_its_epoch_later() {
    let (mut fixture, master, _) = Fixture::start_serving().await;
    stop(master).await;
    fixture.stop_name_server().await;
    let started = Instant::now();
    let _master = fixture.start(1, &MemDisk::new(), &[]).await;
    assert!(started.elapsed() < Duration::from_millis(400), "{:?}", started.elapsed());
    send(&fixture.client(1), 5, "new").await;
    fixture.start_name_server();
    sleep(REGISTRATION_RETRY_WAIT).await;
    assert_eq!(count_new_from(&fixture.client(1), "G", 3).await, 5);
}

#[tokio::test(start_paused = true)]
async fn the_same_store_has_its_name_at_a_new_address_when_its_start_ends() {
    for is_unreachable in [false, true] {
        let (fixture, master, disk) = Fixture::start_serving().await;
        let moved = copy_disk(&disk);
        if is_unreachable {
            fixture.memory_network.cut(host(1), host(NAME_SERVER_HOST));
        } else {
            stop(master).await;
        }
        let started = Instant::now();
        let _moved = fixture.start(2, &moved, &[]).await;
        assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
        assert_eq!(fixture.routed_master().await, Some(address(2)));
        assert!(!fixture.has_foreign_epoch(2).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_promoted_slave_has_the_name_of_an_unresponsive_master_when_its_start_ends() {
    let (fixture, master, _) = Fixture::start_serving().await;
    let disk = fixture.stopped_slave(&master).await;
    fixture.memory_network.cut(host(1), host(NAME_SERVER_HOST));
    let _promoted = fixture.start(2, &disk, &[]).await;
    assert_eq!(fixture.routed_master().await, Some(address(2)));
    assert!(!fixture.has_foreign_epoch(2).await);
    fixture.memory_network.repair(host(1), host(NAME_SERVER_HOST));
    fixture.assert_route_stays(Some(address(2)), 70).await;
    assert_eq!((fixture.send_code(1).await, fixture.send_code(2).await), (14, 0));
}

#[tokio::test(start_paused = true)]
async fn a_slave_that_is_promoted_too_early_has_the_name_as_soon_as_its_master_stops() {
    let (fixture, master, _) = Fixture::start_serving().await;
    let disk = fixture.stopped_slave(&master).await;
    let _promoted = fixture.start(2, &disk, &[]).await;
    fixture.assert_route_stays(Some(address(1)), 10).await;
    stop(master).await;
    sleep(REGISTRATION_RETRY_WAIT).await;
    assert_eq!(fixture.routed_master().await, Some(address(2)));
    assert_eq!(fixture.send_code(2).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_master_returns_after_a_promotion_unless_the_promoted_slave_has_stored_a_message() {
    // How many messages the promoted slave stores in each run. A restarted name server may have missed one.
    let cases = [&[0][..], &[0, 0], &[1], &[1, 0], &[0, 1]].map(|runs| (runs, false));
    for (runs, name_server_restarts) in cases.into_iter().chain([(&[0][..], true)]) {
        let (mut fixture, master, old_disk) = Fixture::start_serving().await;
        let disk = fixture.stopped_slave(&master).await;
        stop(master).await;
        for messages in runs {
            let promoted = fixture.start(2, &disk, &[]).await;
            assert_eq!(fixture.routed_master().await, Some(address(2)));
            for _ in 0..*messages {
                assert_eq!(fixture.send_code(2).await, 0);
            }
            sleep(Duration::from_millis(50)).await;
            // The name server gets no further report from this run.
            fixture.memory_network.refuse(host(2), host(NAME_SERVER_HOST));
            stop(promoted).await;
            fixture.memory_network.repair(host(2), host(NAME_SERVER_HOST));
        }
        if name_server_restarts {
            fixture.restart_name_server().await;
        }
        sleep(2 * REGISTRATION_RETRY_WAIT).await;
        let _master = fixture.start(1, &old_disk, &[]).await;
        if runs.contains(&1) || name_server_restarts {
            fixture.assert_route_stays(None, 10).await;
        } else {
            assert_eq!(
                (fixture.routed_master().await, fixture.send_code(1).await),
                (Some(address(1)), 0),
                "{runs:?}"
            );
            assert!(!fixture.has_foreign_epoch(1).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_that_has_lost_the_end_of_its_log_does_not_return_after_a_promotion() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    stop(master).await;
    let earlier = copy_disk(&disk);
    let master = fixture.start(1, &disk, &[]).await;
    send(&fixture.client(1), 1, "last").await;
    let promoted = fixture.stopped_slave(&master).await;
    stop(master).await;
    stop(fixture.start(2, &promoted, &[]).await).await;
    let _master = fixture.start(1, &earlier, &[]).await;
    fixture.assert_route_stays(None, 10).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_master_that_boots_with_its_name_server_yields_to_the_promoted_slave() {
    let (mut fixture, master, old_disk) = Fixture::start_serving().await;
    let disk = fixture.stopped_slave(&master).await;
    stop(master).await;
    fixture.stop_name_server().await;
    let _other = fixture.other_name_server(&MemDisk::new());
    let _promoted = fixture.start(2, &disk, &[BOTH_NAME_SERVERS]).await;
    sleep(Duration::from_secs(60)).await;
    fixture.start_name_server();
    let _old = fixture.start(1, &old_disk, &[BOTH_NAME_SERVERS]).await;
    assert_eq!(fixture.routed_master().await, Some(address(1)));
    for _ in 0..10 {
        assert_eq!((fixture.send_code(1).await, fixture.send_code(2).await), (14, 0));
        sleep(Duration::from_secs(1)).await;
    }
    fixture.assert_route_stays(Some(address(2)), 70).await;
    assert_eq!(fixture.routed_master_at(OTHER_NAME_SERVER_HOST).await, Some(address(2)));
}

#[tokio::test(start_paused = true)]
async fn a_new_name_server_changes_from_a_second_store_to_the_master_that_serves() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    stop(master).await;
    let _master = fixture.start(1, &disk, &[BOTH_NAME_SERVERS]).await;
    assert_eq!(fixture.send_code(1).await, 0, "a name server that is down refuses nothing");
    sleep(Duration::from_secs(60)).await;
    fixture.memory_network.refuse(host(1), host(OTHER_NAME_SERVER_HOST));
    let _other = fixture.other_name_server(&MemDisk::new());
    let _second = fixture.start(2, &MemDisk::new(), &[BOTH_NAME_SERVERS]).await;
    assert_eq!(fixture.routed_master_at(OTHER_NAME_SERVER_HOST).await, Some(address(2)));
    fixture.memory_network.repair(host(1), host(OTHER_NAME_SERVER_HOST));
    sleep(REGISTRATION_RETRY_WAIT * 2).await;
    for _ in 0..70 {
        assert_eq!(fixture.routed_master_at(OTHER_NAME_SERVER_HOST).await, Some(address(1)));
        assert_eq!((fixture.send_code(1).await, fixture.send_code(2).await), (0, 14));
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_masters_that_start_together_the_one_that_is_left_needs_no_command() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    stop(master).await;
    let _other = fixture.other_name_server(&MemDisk::new());
    fixture.memory_network.refuse(host(1), host(OTHER_NAME_SERVER_HOST));
    let master = fixture.start(1, &disk, &[BOTH_NAME_SERVERS]).await;
    let second = fixture.start(2, &MemDisk::new(), &[BOTH_NAME_SERVERS]).await;
    // Each master owns the name at one name server, and conflicts with the other before it has served.
    stop(master).await;
    fixture.memory_network.repair(host(1), host(OTHER_NAME_SERVER_HOST));
    let _master = fixture.start(1, &disk, &[BOTH_NAME_SERVERS]).await;
    sleep(Duration::from_secs(400)).await;
    assert_eq!((fixture.send_code(1).await, fixture.send_code(2).await), (14, 14));
    stop(second).await;
    sleep(Duration::from_secs(120) + REGISTRATION_RETRY_WAIT).await;
    assert_eq!(fixture.routed_master_at(OTHER_NAME_SERVER_HOST).await, Some(address(1)));
    assert_eq!(fixture.send_code(1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_store_without_an_id_continues_the_log_of_its_name() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    stop(master).await;
    disk.remove(Path::new("/store/store-id")).unwrap();
    let _imported = fixture.start(2, &disk, &[]).await;
    assert_eq!(fixture.routed_master().await, Some(address(2)));
    assert!(!fixture.has_foreign_epoch(2).await);
}

#[tokio::test(start_paused = true)]
async fn masters_that_name_no_store_wait_for_ours_and_not_for_each_other() {
    let (fixture, master, _) = Fixture::start_serving().await;
    let first = fixture.name_server_client();
    let refusal = first.call(plain_registration(5)).await.remark.unwrap_or_default();
    assert!(refusal.contains("the master at 10.0.0.1:10911 runs under this name"), "{refusal}");
    stop(master).await;
    for (client, machine) in [(&fixture.name_server_client(), 6), (&first, 7)] {
        assert_eq!(client.call(plain_registration(machine)).await.code, 0);
        assert_eq!(fixture.routed_master().await, Some(address(machine)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_group_does_not_take_the_name_of_a_live_master_and_its_conversion_does() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    let outsider = fixture
        .start(3, &MemDisk::new(), &[GROUP[0], GROUP[1], ("dLegerPeers", "n0-10.0.0.3:40911"), GROUP[3]])
        .await;
    fixture.assert_route_stays(Some(address(1)), 20).await;
    stop(outsider).await;
    stop(master).await;
    let _replica = fixture.start(2, &disk, &GROUP).await;
    assert_eq!(fixture.routed_master().await, Some(address(2)));
    sleep(Duration::from_secs(10)).await;
    let _second = fixture.start(1, &MemDisk::new(), &[]).await;
    assert_eq!(fixture.send_code(1).await, 14);
}

#[tokio::test(start_paused = true)]
async fn only_an_imported_master_takes_the_name_of_a_stopped_group_by_itself() {
    for store in ["empty", "superseded", "imported"] {
        let (fixture, master, disk) = Fixture::start_serving().await;
        stop(master).await;
        let replica = fixture.start(2, &copy_disk(&disk), &GROUP).await;
        sleep(Duration::from_secs(10)).await;
        stop(replica).await;
        if store == "imported" {
            disk.remove(Path::new("/store/store-id")).unwrap();
        }
        let disk = if store == "empty" { MemDisk::new() } else { disk };
        let _master = fixture.start(1, &disk, &[]).await;
        if store != "imported" {
            fixture.assert_route_stays(None, 200).await;
            assert_eq!(fixture.send_code(1).await, 14);
            fixture.forget_broker().await;
        }
        assert_eq!(fixture.routed_master().await, Some(address(1)));
        send(&fixture.client(1), 5, "new").await;
        assert_eq!(fixture.has_foreign_epoch(1).await, store != "imported", "{store}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_remembers_its_name_unless_another_one_is_set() {
    let (fixture, master, disk) = Fixture::start_serving().await;
    stop(master).await;
    for (configured, expected) in [("", "broker-a"), ("broker-b", "broker-b"), ("", "broker-b")] {
        let master = fixture.start(1, &disk, &[("brokerName", configured)]).await;
        assert_eq!(&*master.identity().broker, expected);
        stop(master).await;
    }
    let disk = MemDisk::new();
    for configured in ["broker-c", ""] {
        let replica = fixture.start(2, &disk, &[&GROUP[..], &[("brokerName", configured)]].concat()).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(&*replica.identity().broker, "broker-c");
        stop(replica).await;
        fixture.memory_network.shut_down_host(host(2));
    }
}

//! Which store has the name of a classic broker: beside a second one, after a lost disk, and in the ordinary cases that must not wait.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Config, Start};
use daemon::Properties;
use disk::Disk;
use doubles::MemDisk;
use namesrv::NameServer;
use net::{MemoryNetwork, Network};
use protocol::body::{Body, ClusterInfo, RegisterBrokerBody};
use protocol::{RemotingCommand, RequestCode};
use runtime::Runtime;
use tokio::time::{Instant, sleep};

use crate::losses::{new_from, send};
use crate::simulated::{BEGIN_MS, copy};
use crate::support::{Client, open_name_server, send_request, stop, until};

/// The machines of the name server and of the clients.
const NAMES: u8 = 100;
const CLIENTS: u8 = 101;
const OTHER_NAMES: u8 = 102;
const BOTH: (&str, &str) = ("namesrvAddr", "10.0.0.100:9876;10.0.0.102:9876");
const SLAVE: [(&str, &str); 2] = [("brokerRole", "SLAVE"), ("brokerId", "1")];
const GROUP: [(&str, &str); 4] = [
    ("enableDLegerCommitLog", "true"),
    ("dLegerGroup", "a"),
    ("dLegerPeers", "n0-10.0.0.2:40911"),
    ("dLegerSelfId", "n0"),
];
/// Longer than the 2 s after which a broker repeats a registration.
const RETRIED: Duration = Duration::from_secs(3);

struct Site {
    runtime: Runtime,
    memory: MemoryNetwork,
    names_disk: MemDisk,
    name_server: Option<NameServer>,
}

fn host(machine: u8) -> IpAddr {
    [10, 0, 0, machine].into()
}

fn address(machine: u8) -> String {
    format!("{}:10911", host(machine))
}

fn copy_of(disk: &MemDisk) -> MemDisk {
    let other = MemDisk::new();
    copy(disk, &other, Path::new("/store"));
    other
}

impl Site {
    /// A name server, and a master with three messages on machine 1.
    async fn serving() -> (Self, Broker, MemDisk) {
        let mut site = Self {
            runtime: Runtime::simulated(7, BEGIN_MS),
            memory: MemoryNetwork::new(7),
            names_disk: MemDisk::new(),
            name_server: None,
        };
        site.start_name_server();
        let disk = MemDisk::new();
        let master = site.start(1, &disk, &[]).await;
        send(&site.client(1), 3, "old").await;
        sleep(Duration::from_secs(10)).await;
        (site, master, disk)
    }

    fn network(&self, machine: u8) -> Network {
        Network::Memory { network: self.memory.clone(), host: host(machine) }
    }

    fn start_name_server(&mut self) {
        let disk = Arc::new(self.names_disk.clone());
        let started = NameServer::start(open_name_server(), &self.runtime, &self.network(NAMES), disk);
        self.name_server = Some(started.unwrap());
    }

    fn other_name_server(&self, disk: &MemDisk) -> NameServer {
        let disk = Arc::new(disk.clone());
        NameServer::start(open_name_server(), &self.runtime, &self.network(OTHER_NAMES), disk).unwrap()
    }

    async fn stop_name_server(&mut self) {
        self.name_server.take().unwrap().stop().await;
    }

    async fn start(&self, machine: u8, disk: &MemDisk, more: &[(&str, &str)]) -> Broker {
        let mut keys = Properties::from_iter([
            ("storePathRootDir", "/store"),
            ("brokerName", "broker-a"),
            ("openToAll", "true"),
            ("namesrvAddr", "10.0.0.100:9876"),
            ("mappedFileSizeCommitLog", "8388608"),
            ("handOverWaitTimeSeconds", "0"),
        ]);
        keys.insert("brokerIP1", host(machine).to_string());
        more.iter().for_each(|(key, value)| keys.insert(*key, *value));
        let start = Start {
            disk: Arc::new(disk.clone()),
            runtime: self.runtime.clone(),
            network: self.network(machine),
            ..Start::new(Config::parse(&keys).unwrap().0)
        };
        Broker::start(start).await.unwrap()
    }

    /// A slave on machine 2 that has copied the master's log, and is stopped.
    async fn stopped_slave(&self, master: &Broker) -> MemDisk {
        let disk = MemDisk::new();
        let slave = self.start(2, &disk, &SLAVE).await;
        until("it has the log", || slave.parts().store.applied() == master.parts().store.applied()).await;
        sleep(Duration::from_secs(20)).await;
        stop(slave).await;
        disk
    }

    fn client(&self, machine: u8) -> Client {
        Client::on(self.network(CLIENTS), &address(machine))
    }

    fn name_server_client(&self) -> Client {
        Client::on(self.network(CLIENTS), "10.0.0.100:9876")
    }

    /// The address that has id 0.
    async fn routed(&self) -> Option<String> {
        self.routed_at(NAMES).await
    }

    async fn routed_at(&self, name_server: u8) -> Option<String> {
        let client = Client::on(self.network(CLIENTS), &format!("{}:9876", host(name_server)));
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        let info = ClusterInfo::decode(&client.call(request).await.body).unwrap();
        info.broker_addr_table.get("broker-a")?.broker_addrs.get(&0).cloned()
    }

    /// Asserts that the route stays as it is for so long.
    async fn keeps(&self, routed: Option<String>, seconds: u64) {
        for _ in 0..seconds {
            assert_eq!(self.routed().await, routed);
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn forget(&self) {
        let forget = RemotingCommand::request(RequestCode::ForgetBroker).with_ext("brokerName", "broker-a");
        assert_eq!(self.name_server_client().call(forget).await.code, 0);
        sleep(RETRIED).await;
    }

    async fn restart_name_server(&mut self) {
        sleep(Duration::from_secs(1)).await;
        self.stop_name_server().await;
        self.start_name_server();
    }

    async fn send_code(&self, machine: u8) -> i32 {
        self.client(machine).call(send_request("TopicA", 0, "new", "")).await.code
    }

    /// Whether a consumer of another log, at offset 2, is moved back.
    async fn has_foreign_epoch(&self, machine: u8) -> bool {
        self.client(machine).pull("G", "TopicA", 0, 2).await.code == 21
    }
}

/// The registration of a master that names no store, as from RocketMQ.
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
        let (mut site, master, disk) = Site::serving().await;
        let other = if is_clone { copy_of(&disk) } else { MemDisk::new() };
        let second = site.start(2, &other, &[]).await;
        site.keeps(Some(address(1)), 40).await;
        assert_eq!(site.send_code(2).await, 14);

        stop(master).await;
        site.keeps(None, 100).await;
        let master = site.start(1, &disk, &[]).await;
        site.keeps(Some(address(1)), 5).await;

        for has_file in [true, false] {
            site.stop_name_server().await;
            sleep(RETRIED).await;
            assert_eq!((site.send_code(1).await, site.send_code(2).await), (0, 14));
            if !has_file {
                site.names_disk = MemDisk::new();
            }
            // The second broker comes first.
            site.memory.refuse(host(1), host(NAMES));
            site.start_name_server();
            sleep(Duration::from_millis(1_900)).await;
            site.memory.mend(host(1), host(NAMES));
            sleep(RETRIED).await;
            site.keeps(Some(address(1)), 10).await;
        }
        assert!(!site.has_foreign_epoch(1).await);
        stop(second).await;
        assert_eq!(site.routed().await, Some(address(1)));
        stop(master).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lasting_rival_gets_the_name_only_from_an_operator() {
    let (mut site, master, _) = Site::serving().await;
    let other = MemDisk::new();
    let second = site.start(2, &other, &[]).await;
    sleep(Duration::from_secs(310)).await;
    stop(second).await;
    stop(master).await;
    site.stop_name_server().await;
    site.start_name_server();
    let _second = site.start(2, &other, &[]).await;
    site.keeps(None, 200).await;
    site.forget().await;
    send(&site.client(2), 5, "new").await;
    assert_eq!(new_from(&site.client(2), "G", 3).await, 5);
}

#[tokio::test(start_paused = true)]
async fn a_replacement_that_starts_a_little_early_gets_the_name_by_itself() {
    let (site, master, _) = Site::serving().await;
    let _second = site.start(2, &MemDisk::new(), &[]).await;
    sleep(Duration::from_secs(30)).await;
    stop(master).await;
    sleep(Duration::from_secs(120) + RETRIED).await;
    assert_eq!(site.routed().await, Some(address(2)));
    assert_eq!(site.send_code(2).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_empty_disk_begins_an_epoch_and_so_does_the_return_of_the_first_one() {
    let (mut site, master, disk) = Site::serving().await;
    assert!(!site.has_foreign_epoch(1).await, "a first start begins none");
    stop(master).await;
    site.stop_name_server().await;
    site.start_name_server();
    let empty = MemDisk::new();
    let master = site.start(1, &empty, &[]).await;
    assert_eq!(site.routed().await, Some(address(1)));
    send(&site.client(1), 5, "new").await;
    stop(master).await;
    let master = site.start(1, &empty, &[]).await;
    assert_eq!(new_from(&site.client(1), "G", 3).await, 5);
    stop(master).await;
    let _master = site.start(1, &disk, &[]).await;
    site.forget().await;
    assert!(site.has_foreign_epoch(1).await);
}

#[tokio::test(start_paused = true)]
async fn a_superseded_store_waits_until_the_messages_of_its_successor_are_given_up() {
    let (mut site, master, real) = Site::serving().await;
    stop(master).await;
    let unmounted = MemDisk::new();
    let master = site.start(1, &unmounted, &[]).await;
    send(&site.client(1), 1, "new").await;
    sleep(Duration::from_millis(50)).await;
    // The name server hears nothing more of this store.
    site.memory.refuse(host(1), host(NAMES));
    stop(master).await;
    site.memory.mend(host(1), host(NAMES));
    // A store without messages in between changes nothing.
    stop(site.start(1, &MemDisk::new(), &[]).await).await;
    site.restart_name_server().await;

    let master = site.start(1, &real, &[]).await;
    site.keeps(None, 200).await;
    assert_eq!(site.send_code(1).await, 14);
    stop(master).await;
    let master = site.start(1, &unmounted, &[]).await;
    assert_eq!(site.routed().await, Some(address(1)));
    assert_eq!(new_from(&site.client(1), "G", 0).await, 1);
    stop(master).await;

    let master = site.start(1, &real, &[]).await;
    site.forget().await;
    assert_eq!((site.routed().await, site.send_code(1).await), (Some(address(1)), 0));
    stop(master).await;
    let _master = site.start(1, &unmounted, &[]).await;
    site.keeps(None, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_stops_right_after_its_first_message_still_reports_it() {
    let (site, master, real) = Site::serving().await;
    stop(master).await;
    let master = site.start(1, &MemDisk::new(), &[]).await;
    // The master's next attempt is due 2 s after this one has failed.
    site.memory.refuse(host(1), host(NAMES));
    sleep(Duration::from_millis(100)).await;
    send(&site.client(1), 1, "new").await;
    site.memory.mend(host(1), host(NAMES));
    stop(master).await;
    let _master = site.start(1, &real, &[]).await;
    site.keeps(None, 10).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_backup_does_not_wait_for_the_successor_of_its_original() {
    let (site, master, disk) = Site::serving().await;
    stop(master).await;
    let master = site.start(1, &MemDisk::new(), &[]).await;
    send(&site.client(1), 5, "new").await;
    sleep(RETRIED).await;
    stop(master).await;
    disk::replace_file(&disk, &Path::new("/store").join(store_dir::mark::RESTORED), b"").unwrap();
    let _restored = site.start(1, &disk, &[]).await;
    assert_eq!((site.routed().await, site.send_code(1).await), (Some(address(1)), 0));
}

#[tokio::test(start_paused = true)]
async fn a_store_without_messages_supersedes_no_store_and_hides_no_predecessor() {
    for returns in [true, false] {
        let (mut site, master, disk) = Site::serving().await;
        stop(master).await;
        stop(site.start(1, &MemDisk::new(), &[]).await).await;
        site.restart_name_server().await;
        let _master = site.start(1, &if returns { disk } else { MemDisk::new() }, &[]).await;
        assert_eq!(site.routed().await, Some(address(1)));
        send(&site.client(1), 5, "new").await;
        assert_eq!(site.has_foreign_epoch(1).await, !returns);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_pod_has_the_name_within_seconds_after_the_old_one_has_stopped() {
    for overlap in [1, 30] {
        let (site, master, disk) = Site::serving().await;
        stop(master).await;
        let _other = site.other_name_server(&MemDisk::new());
        let master = site.start(1, &disk, &[BOTH]).await;
        sleep(Duration::from_secs(10)).await;
        let _new = site.start(2, &MemDisk::new(), &[BOTH]).await;
        site.keeps(Some(address(1)), overlap).await;
        stop(master).await;
        sleep(Duration::from_secs(8)).await;
        assert_eq!(
            [site.routed().await, site.routed_at(OTHER_NAMES).await],
            [2, 2].map(|to| Some(address(to)))
        );
        send(&site.client(2), 5, "new").await;
        assert_eq!(new_from(&site.client(2), "G", 3).await, 5);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_of_the_name_server_makes_no_newcomer_of_a_rival() {
    for has_file in [true, false] {
        let (mut site, master, _) = Site::serving().await;
        let _second = site.start(2, &MemDisk::new(), &[]).await;
        sleep(Duration::from_secs(60)).await;
        if !has_file {
            site.names_disk = MemDisk::new();
        }
        site.restart_name_server().await;
        sleep(Duration::from_secs(10)).await;
        stop(master).await;
        site.keeps(None, 100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_master_serves_without_its_name_server_and_begins_its_epoch_later() {
    let (mut site, master, _) = Site::serving().await;
    stop(master).await;
    site.stop_name_server().await;
    let began = Instant::now();
    let _master = site.start(1, &MemDisk::new(), &[]).await;
    assert!(began.elapsed() < Duration::from_millis(400), "{:?}", began.elapsed());
    send(&site.client(1), 5, "new").await;
    site.start_name_server();
    sleep(RETRIED).await;
    assert_eq!(new_from(&site.client(1), "G", 3).await, 5);
}

#[tokio::test(start_paused = true)]
async fn the_same_store_has_its_name_at_a_new_address_when_its_start_ends() {
    for is_silent in [false, true] {
        let (site, master, disk) = Site::serving().await;
        let moved = copy_of(&disk);
        if is_silent {
            site.memory.cut(host(1), host(NAMES));
        } else {
            stop(master).await;
        }
        let began = Instant::now();
        let _moved = site.start(2, &moved, &[]).await;
        assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
        assert_eq!(site.routed().await, Some(address(2)));
        assert!(!site.has_foreign_epoch(2).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_promoted_slave_has_the_name_of_a_silent_master_when_its_start_ends() {
    let (site, master, _) = Site::serving().await;
    let disk = site.stopped_slave(&master).await;
    site.memory.cut(host(1), host(NAMES));
    let _promoted = site.start(2, &disk, &[]).await;
    assert_eq!(site.routed().await, Some(address(2)));
    assert!(!site.has_foreign_epoch(2).await);
    site.memory.mend(host(1), host(NAMES));
    site.keeps(Some(address(2)), 70).await;
    assert_eq!((site.send_code(1).await, site.send_code(2).await), (14, 0));
}

#[tokio::test(start_paused = true)]
async fn a_slave_that_is_promoted_too_early_has_the_name_as_soon_as_its_master_stops() {
    let (site, master, _) = Site::serving().await;
    let disk = site.stopped_slave(&master).await;
    let _promoted = site.start(2, &disk, &[]).await;
    site.keeps(Some(address(1)), 10).await;
    stop(master).await;
    sleep(RETRIED).await;
    assert_eq!(site.routed().await, Some(address(2)));
    assert_eq!(site.send_code(2).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_master_returns_after_a_promotion_unless_the_promoted_slave_has_stored_a_message() {
    // The messages that the promoted slave gets in each of its runs. A name server that restarts may have missed one.
    let cases = [&[0][..], &[0, 0], &[1], &[1, 0], &[0, 1]].map(|runs| (runs, false));
    for (runs, name_server_restarts) in cases.into_iter().chain([(&[0][..], true)]) {
        let (mut site, master, old_disk) = Site::serving().await;
        let disk = site.stopped_slave(&master).await;
        stop(master).await;
        for messages in runs {
            let promoted = site.start(2, &disk, &[]).await;
            assert_eq!(site.routed().await, Some(address(2)));
            for _ in 0..*messages {
                assert_eq!(site.send_code(2).await, 0);
            }
            sleep(Duration::from_millis(50)).await;
            // The name server hears nothing more of this run.
            site.memory.refuse(host(2), host(NAMES));
            stop(promoted).await;
            site.memory.mend(host(2), host(NAMES));
        }
        if name_server_restarts {
            site.restart_name_server().await;
        }
        sleep(2 * RETRIED).await;
        let _master = site.start(1, &old_disk, &[]).await;
        if runs.contains(&1) || name_server_restarts {
            site.keeps(None, 10).await;
        } else {
            assert_eq!((site.routed().await, site.send_code(1).await), (Some(address(1)), 0), "{runs:?}");
            assert!(!site.has_foreign_epoch(1).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_master_that_has_lost_the_end_of_its_log_does_not_return_after_a_promotion() {
    let (site, master, disk) = Site::serving().await;
    stop(master).await;
    let earlier = copy_of(&disk);
    let master = site.start(1, &disk, &[]).await;
    send(&site.client(1), 1, "last").await;
    let promoted = site.stopped_slave(&master).await;
    stop(master).await;
    stop(site.start(2, &promoted, &[]).await).await;
    let _master = site.start(1, &earlier, &[]).await;
    site.keeps(None, 10).await;
}

#[tokio::test(start_paused = true)]
async fn an_old_master_that_boots_with_its_name_server_yields_to_the_promoted_slave() {
    let (mut site, master, old_disk) = Site::serving().await;
    let disk = site.stopped_slave(&master).await;
    stop(master).await;
    site.stop_name_server().await;
    let _other = site.other_name_server(&MemDisk::new());
    let _promoted = site.start(2, &disk, &[BOTH]).await;
    sleep(Duration::from_secs(60)).await;
    site.start_name_server();
    let _old = site.start(1, &old_disk, &[BOTH]).await;
    assert_eq!(site.routed().await, Some(address(1)));
    for _ in 0..10 {
        assert_eq!((site.send_code(1).await, site.send_code(2).await), (14, 0));
        sleep(Duration::from_secs(1)).await;
    }
    site.keeps(Some(address(2)), 70).await;
    assert_eq!(site.routed_at(OTHER_NAMES).await, Some(address(2)));
}

#[tokio::test(start_paused = true)]
async fn a_new_name_server_changes_from_a_second_store_to_the_master_that_serves() {
    let (site, master, disk) = Site::serving().await;
    stop(master).await;
    let _master = site.start(1, &disk, &[BOTH]).await;
    assert_eq!(site.send_code(1).await, 0, "a name server that is down refuses nothing");
    sleep(Duration::from_secs(60)).await;
    site.memory.refuse(host(1), host(OTHER_NAMES));
    let _other = site.other_name_server(&MemDisk::new());
    let _second = site.start(2, &MemDisk::new(), &[BOTH]).await;
    assert_eq!(site.routed_at(OTHER_NAMES).await, Some(address(2)));
    site.memory.mend(host(1), host(OTHER_NAMES));
    sleep(RETRIED * 2).await;
    for _ in 0..70 {
        assert_eq!(site.routed_at(OTHER_NAMES).await, Some(address(1)));
        assert_eq!((site.send_code(1).await, site.send_code(2).await), (0, 14));
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_masters_that_start_together_the_one_that_is_left_needs_no_command() {
    let (site, master, disk) = Site::serving().await;
    stop(master).await;
    let _other = site.other_name_server(&MemDisk::new());
    site.memory.refuse(host(1), host(OTHER_NAMES));
    let master = site.start(1, &disk, &[BOTH]).await;
    let second = site.start(2, &MemDisk::new(), &[BOTH]).await;
    // Each has the name at one name server, and meets the other before it has served.
    stop(master).await;
    site.memory.mend(host(1), host(OTHER_NAMES));
    let _master = site.start(1, &disk, &[BOTH]).await;
    sleep(Duration::from_secs(400)).await;
    assert_eq!((site.send_code(1).await, site.send_code(2).await), (14, 14));
    stop(second).await;
    sleep(Duration::from_secs(120) + RETRIED).await;
    assert_eq!(site.routed_at(OTHER_NAMES).await, Some(address(1)));
    assert_eq!(site.send_code(1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_store_without_an_id_continues_the_log_of_its_name() {
    let (site, master, disk) = Site::serving().await;
    stop(master).await;
    disk.remove(Path::new("/store/store-id")).unwrap();
    let _imported = site.start(2, &disk, &[]).await;
    assert_eq!(site.routed().await, Some(address(2)));
    assert!(!site.has_foreign_epoch(2).await);
}

#[tokio::test(start_paused = true)]
async fn masters_that_name_no_store_wait_for_ours_and_not_for_each_other() {
    let (site, master, _) = Site::serving().await;
    let first = site.name_server_client();
    let refusal = first.call(plain_registration(5)).await.remark.unwrap_or_default();
    assert!(refusal.contains("the master at 10.0.0.1:10911 runs under this name"), "{refusal}");
    stop(master).await;
    for (client, machine) in [(&site.name_server_client(), 6), (&first, 7)] {
        assert_eq!(client.call(plain_registration(machine)).await.code, 0);
        assert_eq!(site.routed().await, Some(address(machine)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_group_does_not_take_the_name_of_a_live_master_and_its_conversion_does() {
    let (site, master, disk) = Site::serving().await;
    let stranger = site
        .start(3, &MemDisk::new(), &[GROUP[0], GROUP[1], ("dLegerPeers", "n0-10.0.0.3:40911"), GROUP[3]])
        .await;
    site.keeps(Some(address(1)), 20).await;
    stop(stranger).await;
    stop(master).await;
    let _replica = site.start(2, &disk, &GROUP).await;
    assert_eq!(site.routed().await, Some(address(2)));
    sleep(Duration::from_secs(10)).await;
    let _second = site.start(1, &MemDisk::new(), &[]).await;
    assert_eq!(site.send_code(1).await, 14);
}

#[tokio::test(start_paused = true)]
async fn only_an_imported_master_takes_the_name_of_a_stopped_group_by_itself() {
    for store in ["empty", "superseded", "imported"] {
        let (site, master, disk) = Site::serving().await;
        stop(master).await;
        let replica = site.start(2, &copy_of(&disk), &GROUP).await;
        sleep(Duration::from_secs(10)).await;
        stop(replica).await;
        if store == "imported" {
            disk.remove(Path::new("/store/store-id")).unwrap();
        }
        let disk = if store == "empty" { MemDisk::new() } else { disk };
        let _master = site.start(1, &disk, &[]).await;
        if store != "imported" {
            site.keeps(None, 200).await;
            assert_eq!(site.send_code(1).await, 14);
            site.forget().await;
        }
        assert_eq!(site.routed().await, Some(address(1)));
        send(&site.client(1), 5, "new").await;
        assert_eq!(site.has_foreign_epoch(1).await, store != "imported", "{store}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_remembers_its_name_unless_another_one_is_set() {
    let (site, master, disk) = Site::serving().await;
    stop(master).await;
    for (configured, served) in [("", "broker-a"), ("broker-b", "broker-b"), ("", "broker-b")] {
        let master = site.start(1, &disk, &[("brokerName", configured)]).await;
        assert_eq!(&*master.identity().broker, served);
        stop(master).await;
    }
    let disk = MemDisk::new();
    for configured in ["broker-c", ""] {
        let replica = site.start(2, &disk, &[&GROUP[..], &[("brokerName", configured)]].concat()).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(&*replica.identity().broker, "broker-c");
        stop(replica).await;
        site.memory.leave(host(2));
    }
}

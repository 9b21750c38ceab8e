//! `mqbench run`, `floor` and `report` as their users start them, against brokers and name servers in this process.

use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::Arc;

use broker::{Broker, Config, StartParams};
use daemon::Properties;
use disk::RealDisk;
use namesrv::NameServer;
use net::Network;
use runtime::Runtime;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use trireme_client::{Admin, Client, ClientConfig, Credentials};

/// Starts a broker on a free port, with its store in this directory.
async fn start_broker(directory: &Path, more: &[(&str, &str)]) -> Broker {
    let mut keys = Properties::new();
    keys.insert("storePathRootDir", directory.join("store").display().to_string());
    keys.insert("mappedFileSizeCommitLog", (16 << 20).to_string());
    let fixed = [
        ("bindAddress", "127.0.0.1"),
        ("brokerIP1", "127.0.0.1"),
        ("listenPort", "0"),
        ("diskSpaceCleanForciblyRatio", "99"),
        ("diskSpaceWarningLevelRatio", "99"),
    ];
    fixed.iter().chain(more).for_each(|(key, value)| keys.insert(*key, *value));
    Broker::start(StartParams::new(Config::parse(&keys).unwrap().0)).await.unwrap()
}

fn start_name_server(directory: &Path) -> NameServer {
    let mut keys = Properties::new();
    for (key, file) in [("kvConfigPath", "kv.json"), ("configStorePath", "namesrv.conf")] {
        keys.insert(key, directory.join(file).display().to_string());
    }
    keys.insert("bindAddress", "127.0.0.1");
    keys.insert("listenPort", "0");
    let mut config = namesrv::Config::default();
    config.update(&keys).unwrap();
    NameServer::start(config, &Runtime::system(), &Network::Tcp, Arc::new(RealDisk)).unwrap()
}

fn mqbench(words: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqbench"));
    command.args(words.split_whitespace()).env_remove("NAMESRV_ADDR").env_remove("ROCKETMQ_HOME");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// Asserts that the run succeeded, and returns its standard output.
fn printed(output: Output) -> String {
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{error}");
    String::from_utf8(output.stdout).unwrap()
}

fn json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn count(results: &Value, name: &str) -> u64 {
    results["counts"][name].as_u64().unwrap()
}

/// Waits for the progress line of the first measured second.
async fn first_second(run: &mut Child) {
    let mut lines = BufReader::new(run.stderr.take().unwrap()).lines();
    while !lines.next_line().await.unwrap().expect("the run goes on").contains(" 1 s ") {}
    // Keep draining standard error, or the run would block.
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "counts messages against the clock, and fails on a machine that is too busy"]
async fn a_run_accounts_for_every_message_and_its_file_gives_the_same_report() {
    let directory = TempDir::new().unwrap();
    let broker = start_broker(directory.path(), &[]).await;
    let address = broker.local_addr();
    let (file, html) = (directory.path().join("a.json"), directory.path().join("a.html"));
    let own = std::process::id();
    let run = mqbench(&format!(
        "run --broker {address} --rate 500 --seconds 2 --warmup 0 --producers 3 --consumers 2 --topics 2 --queues 3 \
         --pid {own} --json {} --html {}",
        file.display(),
        html.display()
    ));
    let text = printed({ run }.output().await.unwrap());
    let results = json(&file);
    let counted = |name| count(&results, name);
    assert_eq!(counted("sent") + counted("never_sent") + counted("unanswered"), 1_000, "{text}");
    assert_eq!(counted("received"), counted("sent"), "{text}");
    assert_eq!(results["processes"][0]["pid"], own);
    assert!(std::fs::read_to_string(&html).unwrap().contains("</html>"));

    let again = mqbench(&format!("report {}", file.display())).output().await.unwrap();
    assert_eq!(printed(again), text);
    let both = mqbench(&format!("report {0} {0}", file.display())).output().await.unwrap();
    assert!(printed(both).contains("x 1.00"));

    // The run has removed the topics that it created.
    let client = Client::start(ClientConfig::new(&address.to_string())).unwrap();
    for topic in ["BENCH_RUN_0", "BENCH_RUN_1"] {
        assert!(Admin::new(&client).topic_stats_at(&address.to_string(), topic).await.is_err());
    }
    client.stop().await;
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "counts messages against the clock, and fails on a machine that is too busy"]
async fn consumers_receive_what_every_kind_of_load_sends() {
    let directory = TempDir::new().unwrap();
    let broker = start_broker(directory.path(), &[]).await;
    let address = broker.local_addr();
    let kinds = ["--batch 10", "--one-way", "--transactions", "--delay-ms 300", "--pop", "--pop --batch 4"];
    let mut runs = Vec::new();
    for (number, kind) in kinds.into_iter().enumerate() {
        let file = directory.path().join(format!("{number}.json"));
        let mut run = mqbench(&format!(
            "run --broker {address} --topic KIND{number} --rate 200 --seconds 1 --warmup 0 --producers 2 --consumers 2 {kind} \
             --json {}",
            file.display()
        ));
        runs.push((kind, file, run.spawn().unwrap()));
    }
    for (kind, file, run) in runs {
        let text = printed(run.wait_with_output().await.unwrap());
        let results = json(&file);
        assert!(count(&results, "sent") > 0, "{kind}\n{text}");
        assert_eq!(count(&results, "received"), count(&results, "sent"), "{kind}\n{text}");
        assert_eq!(results["refusals"], Value::Array(Vec::new()), "{kind}\n{text}");
    }
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "counts messages against the clock, and fails on a machine that is too busy"]
async fn a_run_continues_with_the_next_master_of_a_broker() {
    let directory = TempDir::new().unwrap();
    let name_server = start_name_server(directory.path());
    let namesrv = name_server.local_addr().to_string();
    let start = async |name: &str| {
        let keys = [("brokerName", name), ("namesrvAddr", namesrv.as_str())];
        start_broker(&directory.path().join(name), &keys).await
    };
    let (first, other) = (start("a").await, start("b").await);
    let file = directory.path().join("a.json");
    let mut run = mqbench(&format!(
        "run --namesrv {namesrv} --rate 200 --seconds 3 --warmup 0 --producers 2 --consumers 2 --progress --json {}",
        file.display()
    ));
    let mut run = run.spawn().unwrap();
    first_second(&mut run).await;
    first.stop().await.unwrap();
    let next = start("a").await;
    let text = printed(run.wait_with_output().await.unwrap());
    let results = json(&file);
    assert_eq!(results["brokers"], serde_json::json!(["a", "b"]));
    assert!(count(&results, "lost_connections") > 0, "{text}");
    let counted = |name| count(&results, name);
    assert_eq!(
        counted("sent") + counted("never_sent") + counted("unanswered") + counted("refused"),
        600,
        "{text}"
    );
    assert!(results["longest_silence_us"].as_u64().unwrap() > 0);
    for broker in [next, other] {
        broker.stop().await.unwrap();
    }
    name_server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_send_does_not_end_the_time_without_an_acknowledgement() {
    let directory = TempDir::new().unwrap();
    let broker = start_broker(directory.path(), &[("maxMessageSize", "1024")]).await;
    let file = directory.path().join("a.json");
    let mut run = mqbench(&format!(
        "run --broker {} --size 4096 --rate 100 --seconds 1 --warmup 0 --producers 1 --json {}",
        broker.local_addr(),
        file.display()
    ));
    let output = run.output().await.unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("no message was acknowledged"), "{error}");
    let results = json(&file);
    assert_ne!(results["refusals"], Value::Array(Vec::new()));
    assert_eq!(results["longest_silence_us"], 1_000_000);
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "counts messages against the clock, and fails on a machine that is too busy"]
async fn an_interrupted_run_reports_what_it_has_measured() {
    let directory = TempDir::new().unwrap();
    let broker = start_broker(directory.path(), &[]).await;
    let address = broker.local_addr().to_string();
    let file = directory.path().join("a.json");
    let mut run = mqbench(&format!(
        "run --broker {address} --rate 100 --seconds 1000 --warmup 0 --progress --json {}",
        file.display()
    ));
    let mut run = run.spawn().unwrap();
    first_second(&mut run).await;
    let pid = run.id().unwrap().to_string();
    assert!(Command::new("kill").args(["-INT", &pid]).status().await.unwrap().success());
    printed(run.wait_with_output().await.unwrap());
    assert!(json(&file)["seconds"].as_f64().unwrap() < 1_000.0);
    let client = Client::start(ClientConfig::new(&address)).unwrap();
    assert!(Admin::new(&client).topic_stats_at(&address, "BENCH_RUN").await.is_err());
    client.stop().await;
    broker.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "counts messages against the clock, and fails on a machine that is too busy"]
async fn a_user_signs_every_request() {
    let directory = TempDir::new().unwrap();
    let keys = [
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("initAuthenticationUser", r#"{"username":"admin","password":"admin-secret"}"#),
        ("innerClientAuthenticationCredentials", r#"{"accessKey":"broker","secretKey":"broker-secret"}"#),
    ];
    let broker = start_broker(directory.path(), &keys).await;
    let address = broker.local_addr().to_string();
    let load =
        format!("run --broker {address} --rate 100 --seconds 1 --warmup 0 --producers 1 --consumers 1");
    let file = directory.path().join("a.json");
    for kind in ["--transactions", "--pop"] {
        let user = "--access-key admin --secret-key admin-secret";
        let run = mqbench(&format!("{load} {kind} {user} --json {}", file.display())).output().await.unwrap();
        let text = printed(run);
        let results = json(&file);
        assert_eq!(
            (count(&results, "received"), &results["refusals"]),
            (count(&results, "sent"), &Value::Array(Vec::new())),
            "{text}"
        );
        assert!(!std::fs::read_to_string(&file).unwrap().contains("admin"), "the file names no user");
    }
    let anonymous = mqbench(&load).output().await.unwrap();
    assert!(!anonymous.status.success());
    // The topic of the signed runs is gone.
    let config = ClientConfig {
        credentials: Some(Credentials::new("admin", "admin-secret")),
        ..ClientConfig::new(&address)
    };
    let client = Client::start(config).unwrap();
    assert!(Admin::new(&client).topic_stats_at(&address, "BENCH_RUN").await.is_err());
    client.stop().await;
    broker.stop().await.unwrap();
}

#[tokio::test]
#[ignore = "waits for answers against the clock, and fails on a machine that is too busy"]
async fn the_floor_accounts_for_every_message_and_leaves_no_file() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("floor.json");
    let mut floor = mqbench(&format!("floor --rate 100 --seconds 1 --warmup 0 --json {}", file.display()));
    let text = printed(floor.current_dir(directory.path()).output().await.unwrap());
    let results = json(&file);
    let counted = |name| count(&results, name);
    assert_eq!(counted("sent") + counted("never_sent") + counted("unanswered"), 100, "{text}");
    assert_eq!(counted("received"), counted("sent"), "{text}");
    assert_eq!(results["processes"].as_array().unwrap().len(), 3);
    assert!(text.contains("mqbench late"), "{text}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}

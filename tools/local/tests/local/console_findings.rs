//! The doctor's findings in the console: in its headline, on its pages, and as metrics.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::browser::Browser;
use crate::servers::TestServers;

pub fn metrics(port: u16) -> String {
    let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut page = String::new();
    connection.read_to_string(&mut page).unwrap();
    page
}

#[test]
#[ignore = "needs chromium; .ci/nightly console runs it"]
fn a_finding_is_in_the_headline_on_its_page_and_in_the_metrics_that_the_alerts_use() {
    let mut servers = TestServers::start();
    servers.broker("broker-a", "");
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let settings = format!(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort={port}"
    );
    let base_url = servers.console("console", &settings);
    let mut browser = Browser::start(servers.directory.path());
    browser.open(&format!("{base_url}/"));
    browser.wait_for_text("The cluster is healthy.");
    assert!(metrics(port).contains("trireme_doctor_findings{severity=\"error\"} 0"), "{}", metrics(port));

    let command = format!("updateTopic -n {} -c DefaultCluster -t orders -p 2", servers.name_server);
    let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
    assert_eq!(admin::run(&words, &mut Vec::new()), std::process::ExitCode::SUCCESS);
    browser.wait_for_text("The cluster has 1 error.");
    browser.open(&format!("{base_url}/topic/orders"));
    browser.wait_for_text("Messages in / s");
    browser.wait_for_text("topic orders on broker-a: consumers cannot read it");
    browser.wait_for("document.querySelector('.finding summary').click() === undefined");
    browser.wait_for_text("-t orders -r 8 -w 8 -p 6");

    let page = metrics(port);
    let labels =
        r#"severity="error",rule="topic-permission",consumer_group="",topic="orders",broker="broker-a""#;
    assert!(page.contains(&format!("trireme_doctor_finding{{{labels}}} 1")), "{page}");
    let alerts = include_str!("../../../../deploy/monitoring/alerts.yml");
    let names = alerts.split(|one: char| !one.is_ascii_alphanumeric() && one != '_');
    for name in names.filter(|name| name.starts_with("trireme_doctor_")) {
        assert!(page.contains(&format!("# TYPE {name} gauge")), "{name} is not in {page}");
    }
    assert!(browser.page_errors().is_empty(), "{:#?}", browser.page_errors());
}

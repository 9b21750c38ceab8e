//! The group address of `mqlocal`, as a RocketMQ client uses it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use protocol::body::{Body, RaftStatusBody, TopicRouteData};
use protocol::{RemotingCommand, RequestCode, frame};
use rustix::process::{Pid, Signal, kill_process};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The servers end with `mqlocal`.
struct MqlocalProcess(Child);

impl Drop for MqlocalProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Sends a request over a new connection, and returns the open connection with the response.
fn call(address: &str, request: &RemotingCommand) -> Option<(TcpStream, RemotingCommand)> {
    let (mut stream, mut bytes) = (TcpStream::connect(address).ok()?, BytesMut::new());
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
    frame::encode(request, &mut bytes);
    stream.write_all(&bytes.split()).ok()?;
    loop {
        if let Some(response) = frame::decode(&mut bytes).unwrap() {
            return Some((stream, response));
        }
        let mut chunk = [0; 4096];
        let count = stream.read(&mut chunk).ok().filter(|count| *count > 0)?;
        bytes.extend_from_slice(&chunk[..count]);
    }
}

fn wait_until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn the_address_leads_to_the_leader_and_resets_the_clients_of_a_frozen_or_killed_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqlocal"));
    command.args(["--free-ports", "--dir"]).arg(directory.path());
    let mut running = MqlocalProcess(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
    let lines = BufReader::new(running.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let mut servers = BTreeMap::new();
    for line in lines.take_while(|line| !line.starts_with("Ctrl-C")) {
        if let [name @ ("namesrv" | "n0" | "n1" | "n2"), address, pid, ..] =
            line.split_whitespace().collect::<Vec<_>>()[..]
        {
            servers
                .insert(name.to_owned(), (address.to_owned(), Pid::from_raw(pid.parse().unwrap()).unwrap()));
        }
    }
    let request = RemotingCommand::request(RequestCode::GetRouteInfoByTopic).with_ext("topic", "TBW102");
    let group = wait_until("the route has the group and three replicas", || {
        let route = TopicRouteData::decode(&call(&servers["namesrv"].0, &request)?.1.body).ok()?;
        let addresses = &route.broker_datas.first()?.broker_addrs;
        (addresses.len() == 4).then(|| addresses[&0].clone())
    });
    for signal in [Signal::STOP, Signal::KILL] {
        let (mut stream, leader) = wait_until("the address leads to the leader", || {
            let (stream, response) = call(&group, &RemotingCommand::request(RequestCode::RaftStatus))?;
            let status = RaftStatusBody::decode(&response.body).ok().filter(|status| status.ready)?;
            Some((stream, servers[&status.node].1))
        });
        kill_process(leader, signal).unwrap();
        assert_eq!(stream.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
        // Fails if the process was killed.
        let _ = kill_process(leader, Signal::CONT);
    }
}

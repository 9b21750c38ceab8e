//! The load balancer or proxy between the clients and the brokers.
//!
//! Load balancers run with the files of `deploy/balancers`. Only their addresses are replaced.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use launcher::Process;

use super::machines::CLUSTER;
use crate::test_env::{TestEnv, WAIT_MAX};
use crate::{RunContext, ports};

/// The program to which clients connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Frontend {
    /// nginx, which balances calls.
    Nginx,
    /// nginx, which balances connections and sends the PROXY protocol v1.
    NginxTcp,
    /// HAProxy, which balances connections and sends the PROXY protocol v2.
    HaProxy,
    /// Our standalone gRPC proxy.
    MqProxy,
}

impl Frontend {
    /// The label used in row names.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::NginxTcp => "nginx for TCP",
            Self::HaProxy => "HAProxy",
            Self::MqProxy => "mqproxy",
        }
    }

    /// Starts the frontend for these gRPC ports, and returns its process and port.
    pub(super) fn start(
        self,
        run: &RunContext,
        env: &TestEnv<'_>,
        endpoints: &[u16],
    ) -> anyhow::Result<(Process, u16)> {
        let port = ports::allocate()?;
        let mut command = match self {
            Self::Nginx => nginx(env, configuration(env, "nginx.conf", port, endpoints)?),
            Self::NginxTcp => nginx(env, configuration(env, "nginx-tcp.conf", port, endpoints)?),
            Self::HaProxy => {
                let mut command = Command::new("haproxy");
                command.arg("-f").arg(configuration(env, "haproxy.cfg", port, endpoints)?);
                command
            }
            Self::MqProxy => {
                let file = env.path().join("rmq-proxy.json");
                let keys = serde_json::json!({ "rocketMQClusterName": CLUSTER, "grpcServerPort": port });
                std::fs::write(&file, keys.to_string())?;
                let mut command = Command::new(run.binaries.join("mqproxy"));
                command.args(["-n", &env.namesrv(), "-pc"]).arg(file);
                command
            }
        };
        command.current_dir(env.path());
        let mut process = Process::new(self.name(), command, env.path().join("front.log"));
        process.start()?;
        process.wait_until_ready(WAIT_MAX, || TcpStream::connect(("127.0.0.1", port)).map(drop))?;
        Ok((process, port))
    }
}

/// One process in the foreground, so that no worker outlives it.
fn nginx(env: &TestEnv<'_>, file: PathBuf) -> Command {
    let mut command = Command::new("nginx");
    let pid = env.path().join("nginx.pid");
    command.args(["-e", "stderr", "-g", &format!("daemon off; master_process off; pid {};", pid.display())]);
    command.arg("-c").arg(file);
    command
}

/// Copies a file of `deploy/balancers`, with the addresses of this row.
fn configuration(env: &TestEnv<'_>, name: &str, port: u16, endpoints: &[u16]) -> anyhow::Result<PathBuf> {
    let original = env.root().join("deploy/balancers").join(name);
    let mut text =
        std::fs::read_to_string(&original).with_context(|| format!("reading {}", original.display()))?;
    let mut addresses =
        vec![("listen 8081".to_owned(), "listen ", port), ("bind :8081".to_owned(), "bind ", port)];
    addresses.extend(endpoints.iter().enumerate().map(|(n, port)| (format!("mq{n}:8081"), "", *port)));
    for (address, directive, port) in addresses {
        text = text.replace(&address, &format!("{directive}127.0.0.1:{port}"));
    }
    let file = env.path().join(name);
    std::fs::write(&file, text)?;
    Ok(file)
}

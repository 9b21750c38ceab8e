//! The commands for servers that run on Kubernetes.

use super::*;

/// The commands for a replica and a name server that are down on this host.
fn commands(host: &str, is_in_pod: bool) -> Vec<String> {
    let mut snapshot = ClusterSnapshot { is_in_pod, ..healthy_snapshot() };
    let failure = RequestFailure { kind: RequestFailureKind::TimedOut, text: String::new() };
    snapshot
        .name_servers
        .push(NameServerSnapshot { address: format!("{host}:9876"), server_state: Err(failure) });
    let broker = &mut snapshot.brokers[0];
    broker.processes.pop();
    let peer = &mut status(broker, 0).peers[2];
    peer.alive = "no".to_owned();
    peer.address = format!("{host}:40911");
    evaluate(&snapshot, &DoctorOptions::default()).into_iter().flat_map(|finding| finding.commands).collect()
}

#[test]
fn a_pod_gets_kubectl_and_a_machine_gets_systemctl() {
    for is_in_pod in [true, false] {
        let expected = ["kubectl -n shop delete pod mq-2", "kubectl -n shop describe pod mq-2"];
        assert_eq!(commands("mq-2.mq.shop.svc", is_in_pod), expected);
    }
    assert_eq!(commands("10.0.0.2", true)[0], "kubectl delete pod POD  # the pod of 10.0.0.2");
    let expected = ["systemctl restart mqnamesrv  # on mq2", "systemctl start mqbroker  # on mq2"];
    assert_eq!(commands("mq2", false), expected);
}

#[test]
fn a_pod_gets_no_command_that_installs_a_package() {
    let mut snapshot = ClusterSnapshot { is_in_pod: true, ..healthy_snapshot() };
    snapshot.brokers[0].processes[2].diagnostics_unsupported = true;
    let found = evaluate(&snapshot, &DoctorOptions::default());
    assert!(found[0].rule == "replica-version" && found[0].commands.is_empty(), "{found:?}");
}

"""The steps that operate a release with the production values, while its clients send and consume.

Each step leaves a release that the next one can use. The caller checks the traffic after each step.
"""

import json
import re
import time

from . import release
from .release import ADMIN, REPLICAS, UPGRADE, blocks, follow, objects, secret
from .shell import attempt, expect, expect_refusal, run, succeeds, wait_for
from .traffic import GRPC, IN_POD, Flow, Traffic, application, dropped_packets, signal

GROUP = "mq-trireme-group-0.mq.svc:10911"
NAME_SERVER = "mq-trireme-namesrv-0.mq-trireme-namesrv.mq.svc:9876"
CONSOLE = "mq-trireme-console.mq.svc:80"
RESTART_SECONDS_MAX = 120
PAUSE_SECONDS_MAX = 15
# In TLS 1.3, the client's handshake ends before the server has checked the client's certificate.
HANDSHAKE = f"{IN_POD} openssl s_client -tls1_2 -CAfile /tmp/ca.pem -verify_return_error -connect"


def host(replica: str) -> str:
    return f"{replica}.mq-trireme-broker-0.mq.svc"


def check_console() -> None:
    """Signs in as the notes say. The brokers list their users only if the console has the administrator's password.

    The probe reports a problem until it has succeeded over both protocols.
    """
    (command,) = [line for line in run("helm get notes mq").splitlines() if "get secret" in line]
    (generated,) = re.findall(r"admin=(\w+),1", run(command))
    curl = f"{IN_POD} curl -fsSk -b /tmp/cookies -c /tmp/cookies -H Host:localhost -H X-Mqconsole:1"
    run(f"{curl} --json @- https://{CONSOLE}/api/sign-in", json.dumps({"name": "admin", "password": generated}))
    users = run(f"{curl} 'https://{CONSOLE}/api/users?broker=broker-0'")
    expect('"name":"shop"' in users, f"the console does not list the user shop: {users}")

    def is_probe_passing() -> bool:
        overview = json.loads(attempt(f"{curl} https://{CONSOLE}/api/overview").stdout or "{}")
        probed = [broker for broker in (overview.get("availability") or {}).get("brokers", []) if broker["is_open"]]
        return bool(probed) and all(broker["attempts"] and not broker["problem"] for broker in probed)

    wait_for("the probe to succeed over remoting and gRPC", is_probe_passing)


def helm_test(_: Traffic) -> None:
    follow("Test the release")
    expect(run("kubectl logs mq-trireme-test -c read") == "hello\n", "helm test has not read its message")
    expect("https://localhost:8088" in run("helm get notes mq"), "the notes do not name the console's HTTPS address")
    check_console()
    wait_for("the doctor to find nothing", lambda: succeeds(f"{ADMIN} doctor"))


def refusals(_: Traffic) -> None:
    with_tls = f"{IN_POD} env JAVA_OPT=-Dtls.enable=true mqadmin"
    run(f"{with_tls} topicRoute -n {NAME_SERVER} -t orders")
    expect_refusal(f"{IN_POD} mqadmin topicRoute -n {NAME_SERVER} -t orders", "closed")
    expect_refusal(f"{IN_POD} mqadmin brokerStatus -n {NAME_SERVER} -b {GROUP}", "closed")
    expect_refusal(f"{with_tls} sendMessage -n {NAME_SERVER} -t orders -p unsigned", "username cannot be null")
    expect_refusal(f"{application('java-grpc', password='wrong')} produce shop=payments", "40100")
    run(f"{IN_POD} curl -sS --cacert /tmp/ca.pem --http2 https://{GRPC}")
    expect(not succeeds(f"{IN_POD} curl --http2-prior-knowledge http://{GRPC}"), "the gRPC port serves a plain client")
    run(f"{IN_POD} tee /tmp/member.pem", secret("mq-tls", "tls.crt") + secret("mq-tls", "tls.key"))
    for replica in REPLICAS:
        run(f"{HANDSHAKE} {host(replica)}:40911 -cert /tmp/member.pem")
        expect_refusal(f"{HANDSHAKE} {host(replica)}:40911", "alert")


def passwords() -> set[str]:
    files = "".join(secret("mq-auth", key) for key in ["users.conf", "users.properties"])
    found = set(re.findall(r'(?:"password":"|"secretKey":"|admin=)(\w+)', files))
    expect(len(found) == 3, "mq-auth does not have three passwords")
    return found


def check_logs() -> None:
    logs = run("for pod in $(kubectl get pods -o name); do kubectl logs --all-containers $pod || true; done")
    expect(not any(word in logs for word in [*passwords(), "shop-password"]), "a log has a password")


def resources(traffic: Traffic) -> None:
    """A changed file is applied, and a rejected one fails the release."""

    def queues() -> str:
        return str(re.findall(r'"writeQueueNums": ?(\d+)', run(f"{ADMIN} topicRoute -t ledger"))[0])

    before, changed = release.containers(), f"{UPGRADE} --set-file resources=changed.yaml"
    with traffic.without_failed_send():
        run(f"sed 's/queues: 4/queues: 6/' shop.yaml > changed.yaml; {changed}")
        expect(queues() == "6", "the changed file was not applied")
        run("sed 's/queues: 8/queus: 8/' shop.yaml > changed.yaml")
        expect_refusal(changed, "queus")
        run(f"{ADMIN} sendMessage -t ledger -p first; sed 's/queues: 4/queues: 5/' shop.yaml > changed.yaml")
        expect_refusal(changed, "--force")
        check_logs()
        run(f"{changed} --set applyResources.force=true")
        expect(queues() == "5", "the confirmed change was not applied")
        run(f"{UPGRADE} --set-file resources=shop.yaml; {UPGRADE} --set applyResources.force=false")
    expect(release.containers() == before, "a server has restarted")


def lost_node(traffic: Traffic) -> None:
    """Drops the packets of each replica in turn, which hits the leader and the replica that the proxy is connected to."""
    others = {client: Flow(f"{client}-orders", f"{client}-billing") for client in ["python", "node", "go-grpc"]}
    flows = {"java-grpc": traffic.grpc} | others
    # Kubernetes needs most of a minute to take the pods of a lost node out of a Service, so the trial keeps them in.
    keep = """kubectl patch service mq-trireme-group-0 -p '{"spec": {"publishNotReadyAddresses": %s}}'"""
    try:
        run(keep % "true")
        for client, flow in others.items():
            flow.create()
            flow.start(application(client))
            flow.check_consumed()
        for replica in REPLICAS:
            role = "leader" if release.leader() == replica else "follower"
            since = time.monotonic()
            with dropped_packets(replica):
                run(f"kubectl wait --for=condition=Ready=false pod/{replica}")
                # The drop has to outlast the longest pause that is allowed.
                time.sleep(max(0, since + 2 * PAUSE_SECONDS_MAX - time.monotonic()))
                pauses = {name: [flow.longest_pause(event, since) for event in flow.times] for name, flow in flows.items()}
            shown = ", ".join(f"{name} {sent:.1f} s and {got:.1f} s" for name, (sent, got) in pauses.items())
            print(f"  pauses of producer and consumer without a {role}: {shown}", flush=True)
            expect(max(map(max, pauses.values())) < PAUSE_SECONDS_MAX, f"a pause exceeds {PAUSE_SECONDS_MAX} s")
            release.wait_until_healthy()
        for flow in others.values():
            flow.check_consumed()
            flow.check_stored()
    finally:
        run(keep % "false")
        for flow in others.values():
            flow.stop()
    for flow in others.values():
        run(f"""{ADMIN} deleteSubGroup -c DefaultCluster -g {flow.group} --force
            {ADMIN} deleteTopic -c DefaultCluster -t {flow.topic} --force""")


def rolling_upgrade(traffic: Traffic) -> None:
    before, known = release.containers(), passwords()
    release.package("next")
    with traffic.without_failed_send():
        follow("Upgrade")
    expect(not before & release.containers(), "the upgrade has not restarted every pod")
    expect(passwords() == known, "the upgrade has changed a password")
    check_console()
    check_logs()


def deleted_leader(_: Traffic) -> None:
    run(f"kubectl delete pod {release.leader()}")


def killed_leader(_: Traffic) -> None:
    before = release.containers()
    signal(release.leader(), "KILL")
    wait_for("the restart of the leader's container", lambda: release.containers() != before)


def frozen_leader(_: Traffic) -> None:
    before = release.containers()
    signal(release.leader(), "STOP")
    frozen_at = time.monotonic()
    wait_for("the restart of the frozen leader's container", lambda: release.containers() != before)
    seconds = time.monotonic() - frozen_at
    print(f"  the frozen leader was restarted after {seconds:.0f} s", flush=True)
    expect(seconds < RESTART_SECONDS_MAX, f"the restart took longer than {RESTART_SECONDS_MAX} s")
    release.wait_until_healthy()
    expect(len(before - release.containers()) == 1, "another server has restarted too")


def frozen_replica(_: Traffic) -> None:
    """An upgrade is refused only if it would restart one of the two ready replicas."""
    for replica in [REPLICAS[2], REPLICAS[0]]:
        signal(replica, "STOP")
        run(f"kubectl wait --for=condition=Ready=false pod/{replica} --timeout=5m")
        if replica == REPLICAS[0]:
            expect_refusal(UPGRADE, f"{replica} is not ready")
            run(f"{UPGRADE} --dry-run=server --set broker.upgradeWhileDegraded=true")
        else:
            # The hooks could outlast the time until Kubernetes restarts the frozen replica.
            run(f"{UPGRADE} --no-hooks")
            advice = attempt(f"{ADMIN} doctor").stdout
            expect("n2" in advice and "systemctl" not in advice, f"the doctor's advice does not fit a pod:\n{advice}")
        signal(replica, "CONT")
        release.wait_until_healthy()


def lost_volume(_: Traffic) -> None:
    before = release.uids("pvc")
    follow("Replace a lost volume")
    release.wait_until_healthy()
    replaced = [name for name, uid in release.uids("pvc").items() if uid != before[name]]
    expect(replaced == [f"data-{REPLICAS[2]}"], f"these claims were replaced: {replaced}")


def deleted_pods(_: Traffic) -> None:
    run("kubectl delete pods --all")


def groups(traffic: Traffic) -> None:
    before = release.containers()
    # After its first message, the example's FIFO topic spreads to a new group only with a confirmation.
    run(f"{ADMIN} sendMessage -t ledger -p first")
    with traffic.without_failed_send():
        expect_refusal(blocks("Add a group")[0], "--force")
        wait_for("both clients to use broker-1", lambda: all(flow.stored("-b broker-1") for flow in traffic.flows))
        added = release.containers()
        run(f"{UPGRADE} --set groups=2,applyResources.force=true; {UPGRADE} --set applyResources.force=false")
    expect(before < added == release.containers(), "a server has restarted")
    expect("broker-1" in run(f"{ADMIN} topicRoute -t ledger"), "the FIFO topic has not spread")
    with traffic.without_failed_send():
        expect_refusal(f"{UPGRADE} --set groups=1", "would stop broker-1")
        drain, remove = blocks("Remove a group")[0].split("\n", 1)
        run(f"{drain}; {UPGRADE}")
        # This fails if the upgrade has opened the group again.
        run(f"{drain} --check")
        for flow in traffic.flows:
            drained = flow.stored("-b broker-1")
            expect(drained <= flow.consumed, f"the drain has left messages of {flow.topic} unread")
            flow.deleted |= drained
        run(remove)
    expect("data-mq-trireme-broker-1-0" in objects("pvc"), "the claims of the removed Raft group are gone")
    expect_refusal(f"{UPGRADE} --set groups=2", "removeGroups names broker-1")


def grown_disks(traffic: Traffic) -> None:
    before = release.containers()
    with traffic.without_failed_send():
        follow("Grow the disks")
    template = objects("statefulsets")["mq-trireme-broker-0"]["spec"]["volumeClaimTemplates"]
    claims = [objects("pvc")[f"data-{replica}"] for replica in REPLICAS] + template
    sizes = {claim["spec"]["resources"]["requests"]["storage"] for claim in claims}
    expect(sizes == {"100Gi"}, f"the claims request {sizes}")
    expect(release.containers() == before, "a server has restarted")


def certificate(traffic: Traffic) -> None:
    old, before, known = secret("mq-tls", "tls.crt"), release.containers(), passwords()
    addresses = [f"{host(replica)}:{port}" for replica in REPLICAS for port in (10911, 40911, 5557)]
    addresses += [NAME_SERVER, CONSOLE]
    domains = ["", ".mq", ".mq.svc", ".mq.svc.cluster.local"]
    addresses += [f"{GRPC} -verify_hostname mq-trireme-grpc{domain}" for domain in domains]
    with traffic.without_failed_send():
        follow("Renew the certificate")
        new = secret("mq-tls", "tls.crt")
        expect(new != old, "the certificate was not renewed")
        wait_for("the new certificate", lambda: all(new in attempt(f"{HANDSHAKE} {at}").stdout for at in addresses))
    expect(release.containers() == before, "a server has restarted")
    expect(passwords() == known, "the renewal has changed a password")


def password(traffic: Traffic) -> None:
    known = passwords()
    with traffic.without_failed_send():
        follow("Change the administrator's password")
    new = passwords() - known
    expect(len(new) == 1, f"{len(new)} passwords have changed")
    (changed,) = new
    expect(changed in run(f"{ADMIN} getUser -b {GROUP} -u admin --showPasswords"), "the brokers have the old password")
    expect(changed not in run("helm get values mq-secrets --all"), "Helm's values have the password")
    check_console()
    # The test deletes its topic at the name servers, which check the password too.
    follow("Test the release")


def backup(traffic: Traffic) -> None:
    # The pods of one node can share a ReadWriteOnce claim, and kind offers no other.
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    release.create("PersistentVolumeClaim", "mq-backup", claim)
    mount, back_up = blocks("Back up")
    with traffic.without_failed_send():
        run(mount)
    saved = {flow: flow.acknowledged.copy() for flow in traffic.flows}
    run(back_up)
    run("kubectl wait --for=condition=Complete job/first-backup --timeout=5m")
    directory = re.findall(r"/backup/\w+", run("kubectl logs job/first-backup"))[0]
    metrics = run(f"{IN_POD} curl -fsSk https://{host(REPLICAS[1])}:5557/metrics")
    expect("rocketmq_backup_age_seconds{" in metrics, "the brokers have not recorded the backup for its alert")
    traffic.check()
    restore, restart = blocks("Restore")
    run(restore.replace("/backup/time", directory))
    run("kubectl wait --for=jsonpath='{.status.phase}'=Succeeded pod/mq-restore")
    later = {flow: flow.acknowledged - saved[flow] for flow in traffic.flows}
    run(restart)
    release.wait_until_healthy()
    for flow in traffic.flows:
        missing = later[flow] - flow.stored()
        expect(missing, f"{flow.topic} still has every message that came after the backup")
        flow.deleted |= missing


STEPS = {
    "helm-test": helm_test,
    "refusals": refusals,
    "resources": resources,
    "lost-node": lost_node,
    "rolling-upgrade": rolling_upgrade,
    "deleted-leader": deleted_leader,
    "killed-leader": killed_leader,
    "frozen-leader": frozen_leader,
    "frozen-replica": frozen_replica,
    "lost-volume": lost_volume,
    "deleted-pods": deleted_pods,
    "groups": groups,
    "grown-disks": grown_disks,
    "certificate": certificate,
    "password": password,
    "backup": backup,
}

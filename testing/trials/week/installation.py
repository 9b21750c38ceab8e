"""The site before the week: written by `mqadmin initCluster`, with topics, and disks at their limit."""

import shutil

from handbook.generated import INSTALL, OPTIONS
from handbook.machines import Machine, run
from handbook.manual import follow, step_of

from .applications import groups_of
from .history import KINDS, topic_of
from .site import ADMIN_SOCKET, Site, disk_of
from .waiting import need

TYPES = dict(zip(KINDS, ("NORMAL", "FIFO", "DELAY", "TRANSACTION"), strict=True))
# The only broker settings that differ from the generated ones. The files are in proportion to the disks. No message
# expires within the run, so only early deletion keeps retention at work.
SMALL_DISK = "mappedFileSizeCommitLog=6291456\nmappedFileSizeConsumeQueue=60000\ncleanFileForciblyEnable=true\n"
# A gRPC consumer would otherwise block an ordered queue for 10 s after each failure, which hides shorter pauses.
RETRIES = '{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000]}}'
# Just above diskSpaceCleanForciblyRatio.
FULL = 0.855


def install(site: Site, clients: list[str], fills_disks: bool) -> None:
    first = site.servers[0]
    start_cluster(site, allows_plain_clients="go" in clients)
    if not fills_disks:
        create_resources(site, clients)
        return
    bench = "mqbench run --tls --topic last-week --keep-topics --size 100000 --rate 300 --warmup 0 --seconds 5"
    site.shell(first, f"NAMESRV_ADDR=mq0:9876 ROCKETMQ_HOME=~/.trireme {bench}")
    for machine in site.servers:
        fill_disk(machine)
    create_resources(site, clients)
    need("retention to delete messages", lambda: has_deleted(site))


def create_resources(site: Site, clients: list[str]) -> None:
    """The applications' user, topics and consumer groups."""
    first = site.servers[0]
    site.operate(follow("deploy/users.md"))
    shutil.copy(first.root / "etc/rocketmq/ca.pem", site.home)
    for client in clients:
        topics = [f"updateTopic -t {topic_of(client, kind)} -r 2 -w 2 -a +message.type={TYPES[kind]}" for kind in KINDS]
        groups = [
            f"updateSubGroup -g {group} -o {str(group.endswith('ordered')).lower()} -p '{RETRIES}'"
            for group in groups_of(client)
        ]
        site.shell(first, "\n".join(f"mqadmin {command}" for command in topics + groups))


def start_cluster(site: Site, allows_plain_clients: bool) -> None:
    site.operate(follow(INSTALL, "Install the package"))
    files = follow(OPTIONS, "Use a load balancer") if site.has_balancer else follow(INSTALL, "Write the files")
    plain = {"--out": "--allow-plain-clients --out"} if allows_plain_clients else {}
    site.operate(files, plain | {" --data-dir /data/mq": "", "--groups 3": f"--groups {len(site.ports)}"})
    # These are the printed steps, so that the brokers get their small disks before they start.
    services = "mqnamesrv mqbroker" if site.has_balancer else "mqnamesrv mqbroker keepalived"
    for machine in site.servers:
        site.shell(site.workstation, f"scp -r cluster/{machine.name} {machine.name}:")
        site.shell(machine, f"~/{machine.name}/install\n{small_disk('/etc/trireme/broker-*.conf')}")
        site.shell(machine, f"systemctl enable --now {services}")
    if site.has_balancer:
        site.shell(site.workstation, "scp -r cluster/load-balancer lb:")
        site.shell(site.balancer, f"cd ~/load-balancer\n{ADMIN_SOCKET} haproxy.cfg\n./install")
        site.shell(site.balancer, "systemctl restart haproxy")
    site.shell(site.workstation, "cluster/admin/create-example\ncluster/apply --done all")
    site.operate(follow(INSTALL, "Check the cluster"))


def small_disk(files: str) -> str:
    return step_of("a small disk", f"any machine, set in {files}", SMALL_DISK).commands


def fill_disk(machine: Machine) -> None:
    usage = shutil.disk_usage(disk_of(machine))
    run("fallocate", "-l", str(int(usage.total * FULL) - usage.used), disk_of(machine) / "other-files")


def has_deleted(site: Site) -> bool:
    queues = site.shell(site.servers[0], "mqadmin topicStatus -t last-week").splitlines()
    return any(int(queue.split()[2]) > 0 for queue in queues if queue.startswith("broker-"))

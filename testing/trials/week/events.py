"""What happens in a week. After a fault the operator does nothing."""

import csv
import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import NamedTuple

from handbook.checks import NEW_CERTIFICATE, eventually
from handbook.growth import BROKERS
from handbook.machines import BRIDGE, MACHINES, SUBNET, Machine, ask_balancer, run
from handbook.manual import follow, on

from .applications import Applications, User
from .dledger import DLedger
from .history import CUT_SECONDS, KINDS, Cause, topic_of
from .installation import small_disk
from .site import Site, disk_of, mount_memory
from .traffic import Traffic
from .waiting import need, wait

FREEZE_SECONDS = 20
# So many messages of each topic get the new tag while old and new consumers run.
NEW_TAG_MESSAGES = 12
# The doctor warns for ten minutes of a leader that has handed over because its disk was the first to fill.
VERDICT_SECONDS = 630
# A remoting client refreshes its routes so often.
ROUTE_INTERVAL_SECONDS = 30


@dataclass(frozen=True)
class Week:
    site: Site
    applications: Applications
    traffic: Traffic
    random: Random
    package: Path
    # When `addBroker` ended.
    names_added: list[float] = field(default_factory=list)
    # The minimum duration of a fault in `LASTING`.
    watch_seconds: float = 0
    dledger: DLedger | None = None

    def machine_in_use(self) -> Machine:
        """A machine that leads a Raft group or has the virtual IP: clients would not miss another one."""
        site = self.site
        return self.random.choice(
            [machine for machine in site.servers if site.leads(machine) or site.has_virtual_ip(machine)]
        )

    def wait_for_traffic(self) -> None:
        now = time.monotonic()
        need("the messages of all applications", lambda: self.traffic.flows(now))

    def wait_for_failover(self) -> None:
        time.sleep(self.watch_seconds)
        self.wait_for_traffic()

    def wait_for_queue(self, part: str) -> None:
        """Waits until each client that reports queues has got a message from one with this in its name."""
        messages = self.traffic.messages
        clients = {m.client for m in messages if m.queue}
        need(f"messages from queues {part}", lambda: clients <= {m.client for m in messages if part in m.queue})


@contextmanager
def unplugged(machine: Machine) -> Iterator[None]:
    cable = f"{BRIDGE}{MACHINES.index(machine.name)}"
    run("ip", "link", "set", cable, "nomaster")
    yield
    run("ip", "link", "set", cable, "master", BRIDGE)


def broker_pid(machine: Machine) -> int:
    return int((machine.root / "run/mqbroker.pid").read_text())


def kill_broker(machine: Machine, meanwhile: Callable[[], None] = lambda: None) -> None:
    """Its unit starts it again."""
    pid, failed = broker_pid(machine), machine.root / "var/log/failed-units"
    os.kill(pid, signal.SIGSTOP)
    meanwhile()
    os.kill(pid, signal.SIGKILL)
    need("the end of the broker", failed.exists)
    failed.unlink()


def start(week: Week) -> None:
    week.applications.deploy_consumers()
    for client in week.traffic.clients:
        week.applications.deploy_producer(client)


def upgrade(week: Week) -> None:
    site = week.site
    site.download(week.package)
    site.operate(follow("operate/upgrade.md", "Upgrade"))


def freeze(week: Week) -> None:
    machine = week.machine_in_use()
    machine.signal_all(signal.SIGSTOP)
    with unplugged(machine):
        time.sleep(FREEZE_SECONDS)
    machine.signal_all(signal.SIGCONT)


def kill_until_failover(week: Week, machine: Machine) -> None:
    # handbook/systemctl does not restart a unit while this file exists.
    stopping = machine.root / "run/mqbroker.stopping"
    stopping.touch()
    kill_broker(machine)
    need("the unit to stop", lambda: not (machine.root / "run/mqbroker.pid").exists())
    week.wait_for_failover()
    stopping.unlink()
    week.site.shell(machine, "systemctl start mqbroker")


def kill_leader(week: Week) -> None:
    kill_until_failover(week, next(filter(week.site.leads, week.site.servers)))


def kill_dledger_leader(week: Week) -> None:
    assert week.dledger
    # A client finds the next leader with its next routes. The event before may have ended at such a refresh, so without
    # a random wait each kill would meet the same point of the interval.
    time.sleep(week.random.uniform(0, ROUTE_INTERVAL_SECONDS))
    killed = week.dledger.kill_leader()
    week.wait_for_failover()
    week.dledger.start_broker(killed)
    week.dledger.wait_for_replicas()


def hang_until_failover(week: Week) -> None:
    """Only the broker is frozen, so its kernel still accepts connections."""
    pid = broker_pid(week.machine_in_use())
    os.kill(pid, signal.SIGSTOP)
    week.wait_for_failover()
    os.kill(pid, signal.SIGCONT)


def drop_until_failover(week: Week) -> None:
    with unplugged(week.machine_in_use()):
        week.wait_for_failover()


def reboot(week: Week) -> None:
    week.site.operate(on(week.machine_in_use().name, follow("operate/upgrade.md", "Reboot")))


def empty_disk(week: Week) -> None:
    machine = week.machine_in_use()

    def delete_stores() -> None:
        for letter in "abc"[: len(week.site.ports)]:
            shutil.rmtree(disk_of(machine) / f"broker-{letter}")

    kill_broker(machine, delete_stores)


def fail_checks(week: Week) -> None:
    """The balancer takes every gRPC endpoint for down, as on an overloaded machine, and must use its last resort."""
    balancer, endpoints = week.site.balancer, [f"brokers/{machine.name}" for machine in week.site.servers]

    def is_all_down() -> bool:
        rows = csv.DictReader(ask_balancer(balancer, "show stat").splitlines())
        return any((row["# pxname"], row["svname"], row["act"]) == ("brokers", "BACKEND", "0") for row in rows)

    ask_balancer(balancer, ";".join(f"set server {endpoint} check-port 1" for endpoint in endpoints))
    need("the checks to fail", is_all_down)
    week.wait_for_traffic()
    ask_balancer(balancer, ";".join(f"set server {endpoint} check-port 8081" for endpoint in endpoints))
    need("the checks to pass", lambda: not is_all_down())


def change_keys(week: Week) -> None:
    week.site.operate(follow("operate/keys.md", "Renew the certificates", "The administrator's password"))
    for machine in week.site.servers:
        week.site.shell(machine, NEW_CERTIFICATE)


def change_user(week: Week) -> None:
    add, drop = follow("operate/keys.md", "An application's password")
    week.site.operate([add])
    week.applications.user = User("shop", "new-shop-password")
    start(week)
    week.site.operate([drop._replace(commands=eventually(drop.commands))])


def change_filter(week: Week, tag: str = "refunded", meanwhile: Callable[[], None] = lambda: None) -> None:
    """One deployment narrows the filter to the tags in use. The next adds a tag, which is sent while it is half done."""

    def has_sent_new_tag() -> bool:
        topics = week.traffic.by_topic.values()
        return all(sum(m.tag == tag and m.is_acknowledged for m in sent) >= NEW_TAG_MESSAGES for sent in topics)

    week.applications.filter = " || ".join(sorted({"paid", *(message.tag for message in week.traffic.messages)}))
    week.applications.deploy_consumers()
    week.applications.filter += f" || {tag}"
    week.applications.deploy_consumers(members=(0,))
    week.traffic.tags = ["paid", tag]
    need("messages with the new tag", has_sent_new_tag)
    meanwhile()
    week.applications.deploy_consumers(members=(1,))


def cut_brokers(week: Week, seconds: float) -> None:
    """The brokers' machines lose each other. Clients and the balancer still reach them."""
    site = week.site
    for machine in site.servers:
        others = ", ".join(f"{SUBNET}.{MACHINES.index(m.name) + 1}" for m in site.servers if m is not machine)
        rule = f"chain input {{ type filter hook input priority 0; ip saddr {{ {others} }} drop; }}"
        run("ip", "netns", "exec", machine.name, "nft", f"table ip cut {{ {rule}; }}")
    time.sleep(seconds)
    for machine in site.servers:
        run("ip", "netns", "exec", machine.name, "nft", "delete table ip cut")
    site.wait_for_replicas()


def cut_with_open_transactions(week: Week, seconds: float) -> None:
    """No producer restarts after the cut, and each must still get its checks."""
    week.applications.resume_transaction_checks()
    cut_brokers(week, seconds)
    ended = time.monotonic()

    def is_checked(client: str) -> bool:
        left_open = [m for m in week.traffic.by_topic[topic_of(client, "transactional")] if m.fate == "check"]
        before = [m for m in left_open if m.begun < ended]
        return any(m.arrived for m in left_open if m.begun >= ended) and not any(m.is_missing for m in before)

    need("the checks of open transactions", lambda: all(map(is_checked, week.traffic.clients)))


def cut_during_deployment(week: Week) -> None:
    def cut_twice() -> None:
        for seconds in CUT_SECONDS.values():
            cut_brokers(week, seconds)
            # The old members get the time to skip the new tag.
            time.sleep(FREEZE_SECONDS)

    change_filter(week, "shipped", cut_twice)


def add_queues(week: Week) -> None:
    for topic in (topic_of(client, kind) for client in week.traffic.clients for kind in KINDS if kind != "ordered"):
        week.site.operate(follow(BROKERS, "Add queues"), {"16": "3", "orders": topic})
    week.wait_for_queue("/2")


def add_and_drain(week: Week) -> None:
    """A machine can have three Raft groups, so the fourth group behind the balancer needs new machines."""
    if week.site.has_balancer:
        add_and_drain_on_new_machines(week)
    else:
        add_and_drain_on_same_machines(week)


def add_and_drain_on_same_machines(week: Week) -> None:
    # On the full disk the new broker would have nothing to delete but new messages.
    for machine in week.site.servers:
        mount_memory(disk_of(machine) / "broker-b", 16384)
    week.site.operate(follow(BROKERS, "Add a Raft group on the same machines"), with_small_disk("broker-b"))
    use_new_name(week, "broker-b")
    week.site.operate(follow(BROKERS, "Remove brokers"))


def add_and_drain_on_new_machines(week: Week) -> None:
    site = week.site
    site.download(week.package, *site.spares)
    values = {"broker-b": "broker-d", " --virtual-ip <second virtual IP>": "", " keepalived": ""}
    site.operate(follow(BROKERS, "Add a Raft group on new machines"), values | with_small_disk("broker-d"))
    use_new_name(week, "broker-d")
    site.operate(follow(BROKERS, "Remove brokers"), values)


def with_small_disk(name: str) -> dict[str, str]:
    """Edits the files of a new Raft group between `initCluster` and `apply`."""
    return {"--out cluster\n": "--out cluster\n" + small_disk(f"cluster/*/etc/trireme/{name}.conf")}


def use_new_name(week: Week, name: str) -> None:
    week.names_added.append(time.monotonic())
    week.applications.resume_transaction_checks()
    week.wait_for_queue(f"{name}/")


def add_space(week: Week) -> None:
    """The doctor rightly warns of full disks, so the week ends with the manual's remedy."""
    for machine in week.site.servers:
        run("mount", "-o", "remount,size=64g", disk_of(machine))
    week.applications.resume_transaction_checks()
    wait(lambda: not week.site.findings(), VERDICT_SECONDS, interval=5)


def procedure(page: str, heading: str) -> Callable[[Week], None]:
    return lambda week: week.site.operate(follow(page, heading))


class Event(NamedTuple):
    cause: Cause
    happen: Callable[[Week], None]
    # Whether routes name the leaders meanwhile, in place of the group address.
    changes_routes: bool = False


SHUFFLED = {
    "crash": Event(Cause.FAULT, lambda week: kill_broker(week.machine_in_use())),
    "freeze": Event(Cause.FAULT, freeze),
    "empty-disk": Event(Cause.FAULT, empty_disk),
    "failed-checks": Event(Cause.FAULT, fail_checks),
    "short-cut": Event(Cause.FAULT, lambda week: cut_with_open_transactions(week, CUT_SECONDS["short-cut"])),
    "long-cut": Event(Cause.FAULT, lambda week: cut_with_open_transactions(week, CUT_SECONDS["long-cut"])),
    "reboot": Event(Cause.SERVERS, reboot, changes_routes=True),
    "finalize": Event(Cause.SERVERS, procedure("operate/upgrade.md", "Finalize the upgrade")),
    "reload": Event(Cause.SERVERS, procedure("deploy/balancer.md", "Reload it"), changes_routes=True),
    "name-servers": Event(Cause.SERVERS, procedure("operate/upgrade.md", "Restart the name servers")),
    "keys": Event(Cause.SERVERS, change_keys),
    "queues": Event(Cause.SERVERS, add_queues),
    "backup": Event(Cause.SERVERS, procedure("operate/backup.md", "Back up")),
    "broker-name": Event(Cause.SERVERS, add_and_drain, changes_routes=True),
    "consumers": Event(Cause.APPLICATIONS, lambda week: week.applications.deploy_consumers()),
    "filter": Event(Cause.APPLICATIONS, change_filter),
    "cuts-in-filter": Event(Cause.APPLICATIONS, cut_during_deployment),
    "user": Event(Cause.APPLICATIONS, change_user),
}
NEED_BALANCER = {"failed-checks", "reload", "short-cut", "long-cut", "cuts-in-filter"}
# These faults last until all clients have resumed without the failed broker. They run only if --events names them.
LASTING = {
    "kill": Event(Cause.FAULT, lambda week: kill_until_failover(week, week.machine_in_use())),
    "hang": Event(Cause.FAULT, hang_until_failover),
    "drop": Event(Cause.FAULT, drop_until_failover),
}
# These take turns with --beside-rocketmq.
PAIRED = {"kill-leader": Event(Cause.FAULT, kill_leader), "kill-dledger": Event(Cause.FAULT, kill_dledger_leader)}
EVENTS = SHUFFLED | LASTING | PAIRED | {
    "start": Event(Cause.APPLICATIONS, start),
    "upgrade": Event(Cause.SERVERS, upgrade, changes_routes=True),
    "space": Event(Cause.SERVERS, add_space),
}


def events_of(seed: int, has_balancer: bool) -> list[str]:
    """The upgrade comes first: any event before it would test the previous release."""
    names = [name for name in SHUFFLED if has_balancer or name not in NEED_BALANCER]
    return ["upgrade", *Random(seed).sample(names, len(names))]

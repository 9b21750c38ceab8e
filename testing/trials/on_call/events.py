"""What happens while the operator is on call, and which alerts each event must fire."""

import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from handbook.machines import ROOT, run
from handbook.manual import follow
from week import events
from week.applications import groups_of
from week.events import Week
from week.history import topic_of
from week.waiting import need

from .prometheus import Labels

CLIENT = "java5"
SLOW_SYNC_MS = 300
# The program delays each sync of the broker by a millisecond for each byte of the file.
WITH_SLOW_SYNCS = """
install -m 644 /dev/null /run/sync-delay
sed -i 's#^ExecStart=#&setpriv --no-new-privs /usr/local/bin/slow-syncs /run/sync-delay #' /lib/systemd/system/mqbroker.service
"""


class Fault(NamedTuple):
    lasts: Callable[[Week], AbstractContextManager[None]]
    # Each must fire exactly once, and no other alert may.
    alerts: list[Labels]


def rotate_passwords(week: Week) -> None:
    week.site.operate(follow("operate/keys.md", "The administrator's password", "The brokers' password"))
    events.change_user(week)


@contextmanager
def lost_machine(week: Week) -> Iterator[None]:
    """The loss of the machine with the virtual IP causes the longest outage."""
    (machine,) = filter(week.site.has_virtual_ip, week.site.servers)
    machine.signal_all(signal.SIGSTOP)
    with events.unplugged(machine):
        yield
    machine.signal_all(signal.SIGCONT)


@contextmanager
def slow_disk(week: Week) -> Iterator[None]:
    """The disk of the leader becomes slow."""
    site, machine = week.site, week.site.servers[0]
    source = ROOT / "tools/bench/beside/zones/slow-syncs.c"
    run("cc", "-O2", "-pthread", "-o", machine.root / "usr/local/bin/slow-syncs", source)
    site.shell(machine, f"{WITH_SLOW_SYNCS}\nsystemctl restart mqbroker\nmqadmin waitForReplica")
    need("the preferred replica to lead", lambda: site.leads(machine))
    site.shell(machine, f"truncate -s {SLOW_SYNC_MS} /run/sync-delay")
    yield
    site.shell(machine, "truncate -s 0 /run/sync-delay")


@contextmanager
def stuck_consumer(week: Week) -> Iterator[None]:
    """One call of a handler does not return."""
    (week.site.home / "hang").touch()
    week.traffic.next_fates[topic_of(CLIENT, "plain")] = "hang"
    yield
    (week.site.home / "hang").unlink()


@contextmanager
def abandoned_groups(week: Week) -> Iterator[None]:
    week.applications.stop_consumers()
    yield
    week.applications.deploy_consumers()


PLANNED: dict[str, Callable[[Week], None]] = {
    "upgrade": events.upgrade,
    "restart": events.procedure("operate/upgrade.md", "Restart"),
    "passwords": rotate_passwords,
    "consumers": lambda week: week.applications.deploy_consumers(),
}
FAULTS = {
    "lost-machine": Fault(
        lost_machine,
        [
            {"alertname": "BrokerDown"},
            {"alertname": "RaftReplicaDown", "node_id": "broker-a"},
            {"alertname": "DoctorWarning", "rule": "name-server-down"},
        ],
    ),
    "slow-disk": Fault(slow_disk, [{"alertname": "DoctorWarning", "rule": "disk-slow", "broker": "broker-a"}]),
    "stuck-consumer": Fault(
        stuck_consumer,
        [{"alertname": "DoctorWarning", "rule": "consumer-stuck", "consumer_group": f"billing-{CLIENT}"}],
    ),
    "abandoned-group": Fault(
        abandoned_groups, [{"alertname": "ConsumersGone", "consumer_group": group} for group in groups_of(CLIENT)]
    ),
}

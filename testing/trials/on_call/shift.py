"""One shift: installs the cluster and Prometheus, goes through the events, and judges each."""

import sys
import time
from dataclasses import dataclass
from pathlib import Path
from random import Random

from handbook.checks import eventually
from handbook.manual import follow
from handbook.monitoring import QUERY
from week.applications import Applications
from week.events import Week, start
from week.history import Message, topic_of
from week.installation import create_resources, start_cluster
from week.site import Site
from week.traffic import Traffic
from week.waiting import Stuck, need, wait

from . import prometheus
from .events import CLIENT, FAULTS, PLANNED
from .prometheus import Labels

SENDS_A_SECOND = 25
# The slowest alerts wait five minutes for a finding that takes up to one.
ALERT_SECONDS_MAX = 480
# A longer wait for an acknowledgement is an outage, as it is for the probe.
OUTAGE_SECONDS_MIN = 1
DIFFERENCE_SECONDS_MAX = 2


@dataclass(frozen=True)
class Plan:
    events: list[str]
    installed: Path
    upgrade: Path
    home: Path


def live(plan: Plan) -> list[str]:
    """Returns the targets that were missed."""
    site = Site(plan.home, has_balancer=False)
    traffic = Traffic([CLIENT], 1, SENDS_A_SECOND, plan.home / "messages.log")
    week = Week(site, Applications(traffic, plan.home, site.address), traffic, Random(1), plan.upgrade)
    missed = []
    try:
        install(week, plan)
        for name in plan.events:
            missed += [f"{name}: {target}" for target in go_through(week, name)]
        missed += prometheus.failing_rules()
    except Stuck as error:
        missed.append(str(error))
    traffic.stop()
    wait(lambda: all(message.ended and not message.is_missing for message in traffic.messages))
    return missed + [f"{message} is lost" for message in traffic.messages if message.is_missing][:10]


def install(week: Week, plan: Plan) -> None:
    site = week.site
    site.download(plan.installed)
    start_cluster(site, allows_plain_clients=False)
    for machine in site.servers:
        site.shell(machine, "systemctl enable --now mqconsole")
    create_resources(site, [CLIENT])
    start(week)
    week.wait_for_traffic()
    # As the changelog advises, Prometheus gets the new rules before the upgrade.
    site.download(plan.upgrade, site.workstation)
    site.shell(site.workstation, "dpkg -i trireme_*.deb\nmqadmin initCluster --out cluster")
    site.operate(follow("operate/alerts.md"))
    site.shell(site.workstation, eventually(f"{QUERY} trireme_doctor_findings | grep severity"))


def go_through(week: Week, name: str) -> list[str]:
    say(name)
    begun, expected = time.monotonic(), FAULTS[name].alerts if name in FAULTS else []
    if name in FAULTS:
        with FAULTS[name].lasts(week):
            wait(lambda: not missing(expected, prometheus.fired_since(begun)), ALERT_SECONDS_MAX, interval=5)
            say(f"  repaired after {time.monotonic() - begun:.0f} s")
    else:
        PLANNED[name](week)
    missed = settle(week)
    fired, recorded = prometheus.fired_since(begun), prometheus.unavailable_since(begun)
    sent = week.traffic.by_topic[topic_of(CLIENT, "plain")]
    seen = unavailable_seconds([message for message in sent if message.begun >= begun])
    say(f"  unavailable for {seen:.1f} s, recorded {recorded:.1f} s; fired: {', '.join(map(title, fired)) or 'nothing'}")
    missed += [f"{title(alert)} does not fire exactly once" for alert in missing(expected, fired)]
    missed += [f"{title(alert)} fires" for alert in fired if not any(is_like(alert, one) for one in expected)]
    # Before its upgrade a cluster has no probe.
    if name != "upgrade" and abs(recorded - seen) > DIFFERENCE_SECONDS_MAX:
        missed.append(f"{recorded:.1f} s are recorded as unavailable, and the application saw {seen:.1f} s")
    return missed


def settle(week: Week) -> list[str]:
    """Waits until all that the event has caused is recorded, and over."""
    week.site.wait_for_replicas()
    week.wait_for_traffic()
    week.applications.check_running()
    week.site.check_units()
    need("three consoles to probe", lambda: len(prometheus.query("rate(trireme_probe_attempts_total[1m]) > 0")) == 3)
    # A finding needs a checkup, a scrape and an evaluation to become a pending alert.
    time.sleep(3 * prometheus.STEP_SECONDS)
    if wait(prometheus.is_quiet, ALERT_SECONDS_MAX, interval=5):
        return []
    return [f"{title(alert)} does not end" for alert, _ in prometheus.query("ALERTS")]


def unavailable_seconds(messages: list[Message]) -> float:
    """The sum of the outages. Each lasts from the start of a send until it, or a later one, is acknowledged."""
    outages, since = [], None
    for message in messages:
        since = since or message.begun
        if message.ended and message.is_acknowledged:
            outages.append(message.ended - since)
            since = None
    return sum(seconds for seconds in outages if seconds > OUTAGE_SECONDS_MIN)


def is_like(alert: Labels, expected: Labels) -> bool:
    return expected.items() <= alert.items()


def missing(expected: list[Labels], fired: list[Labels]) -> list[Labels]:
    return [one for one in expected if sum(is_like(alert, one) for alert in fired) != 1]


def title(alert: Labels) -> str:
    names = ("alertname", "rule", "instance", "node_id", "broker", "consumer_group", "topic")
    return " ".join(alert[name] for name in names if name in alert)


def say(line: str) -> None:
    print(f"{time.strftime('%T')} {line}", file=sys.stderr)

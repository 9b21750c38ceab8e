"""One week, from the installation to the last message."""

import sys
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random

from . import dledger
from .applications import Applications
from .events import EVENTS, Week
from .history import Cause, Period
from .installation import install
from .judge import Cost, cost_of, excess_failures, missed_targets
from .site import Site
from .traffic import Traffic
from .waiting import Stuck, wait

# Remoting clients refresh their routes every 30 s, and show nothing when they have.
ROUTES_SECONDS = 32


@dataclass(frozen=True)
class Plan:
    seed: int
    events: list[str]
    clients: list[str]
    rate: float
    has_balancer: bool
    installed: Path
    upgrade: Path
    home: Path
    is_quick: bool
    watch_seconds: float
    failed_max: int
    # Set for a run beside RocketMQ, whose brokers it administers.
    mqadmin: Path | None


@dataclass(frozen=True)
class Outcome:
    costs: list[Cost]
    missed: list[str]
    # Those of the application that uses RocketMQ. They are not judged.
    peer_costs: list[Cost] = field(default_factory=list)


def live(plan: Plan) -> Outcome:
    site = Site(plan.home, plan.has_balancer, has_one_group=plan.is_quick)
    peer = dledger.DLedger(plan.home, plan.mqadmin) if plan.mqadmin else None
    clients = [*plan.clients, dledger.CLIENT] if peer else plan.clients
    traffic = Traffic(clients, plan.seed, plan.rate, plan.home / "messages.log")
    applications = Applications(traffic, plan.home, site.address)
    week = Week(site, applications, traffic, Random(plan.seed), plan.upgrade, [], plan.watch_seconds, peer)
    periods: list[Period] = []
    stuck = []
    try:
        site.download(plan.installed)
        install(site, plan.clients, fills_disks=not plan.is_quick)
        if peer:
            peer.install()
        if plan.is_quick:
            go_through(week, ["start", *plan.events], periods)
            applications.resume_transaction_checks()
        else:
            go_through(week, ["start", *plan.events, "space"], periods)
    except Stuck as error:
        stuck.append(str(error))
    traffic.stop()
    messages = [message for message in traffic.messages if message.client in plan.clients]
    peer_messages = [message for message in traffic.messages if message.client == dledger.CLIENT]
    # A send that is still open would count as an endless pause.
    wait(lambda: all(message.ended for message in traffic.messages) and not any(m.is_missing for m in messages))
    ends = [*(period.start for period in periods[1:]), time.monotonic()]
    periods = [replace(period, end=end) for period, end in zip(periods, ends, strict=False)]
    costs = [cost_of(period, messages, plan.clients) for period in periods]
    peer_costs = [cost_of(period, peer_messages, [dledger.CLIENT]) for period in periods if peer]
    missed = missed_targets(costs, week.names_added, plan.is_quick) + excess_failures(costs, plan.failed_max)
    return Outcome(costs, stuck + missed, peer_costs)


def go_through(week: Week, names: list[str], periods: list[Period]) -> None:
    routed_at = 0.0
    for name in names:
        event = EVENTS[name]
        # Hours lie between the events of a real week, so a fault finds the clients at the group address.
        if event.cause is Cause.FAULT:
            time.sleep(max(0, routed_at - time.monotonic()))
        print(f"{time.strftime('%T')} seed {week.traffic.seed}: {name}", file=sys.stderr)
        now = time.monotonic()
        periods.append(Period(name, event.cause, now, now, ("no verdict",)))
        event.happen(week)
        periods[-1] = replace(periods[-1], event_seconds=time.monotonic() - now)
        week.site.wait_for_replicas()
        if event.changes_routes:
            routed_at = time.monotonic() + ROUTES_SECONDS
        week.wait_for_traffic()
        week.applications.check_running()
        week.site.check_units()
        periods[-1] = replace(periods[-1], findings=week.site.findings())

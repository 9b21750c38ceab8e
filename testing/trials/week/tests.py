"""The judge passes a good week, and fails each kind of bad one."""

import unittest
from dataclasses import replace

from . import tables
from .applications import CLIENTS
from .events import EVENTS
from .history import CUT_SECONDS, KINDS, Cause, Message, Period
from .judge import Cost, Pauses, cost_of, excess_failures, missed_targets


class Judge(unittest.TestCase):
    """Each topic has a message a second: 50 in a crash, and then 50 in an upgrade."""

    def setUp(self) -> None:
        self.periods = [Period("crash", Cause.FAULT, 0, 50), Period("upgrade", Cause.SERVERS, 50, 100)]
        self.names_added: list[float] = []
        self.topics = {
            kind: [Message("go", kind, n, n % 2, "accept", n, n + 0.25, None, n + 0.5, [n + 0.5]) for n in range(100)]
            for kind in KINDS
        }
        for message in self.topics["delayed"]:
            message.arrived = message.begun + 5

    def costs(self) -> list[Cost]:
        messages = [message for topic in self.topics.values() for message in topic]
        return [cost_of(period, messages, ["go"]) for period in self.periods]

    def expect(self, *missed: str) -> None:
        self.assertEqual(missed_targets(self.costs(), self.names_added), list(missed))

    def test_a_message_that_no_handler_completes_is_lost_if_it_was_stored(self) -> None:
        for kind in KINDS:
            self.topics[kind][7].handled = []
            self.expect(f"crash: 1 lost, such as orders-go-{kind} 7")
            self.topics[kind][7].error = "timeout"
            self.expect(f"crash: 1 lost, such as orders-go-{kind} 7 timeout")
            self.topics[kind][7].arrived = None
            self.expect()

    def test_only_a_later_message_of_the_same_key_overtakes(self) -> None:
        self.topics["ordered"][7].handled = [9]
        self.expect()
        self.topics["ordered"][7].handled = [10]
        self.expect("crash: 1 out of order, such as orders-go-ordered 7")

    def test_a_repetition_or_a_failed_send_that_comes_late_is_in_order(self) -> None:
        self.topics["ordered"][7].handled.append(20)
        self.topics["ordered"][8].handled, self.topics["ordered"][8].error = [20], "timeout"
        self.expect()

    def test_a_message_that_was_rolled_back_must_not_arrive(self) -> None:
        self.topics["transactional"][7].fate = "rollback"
        self.expect("crash: 1 delivered after a rollback, such as orders-go-transactional 7")
        self.topics["transactional"][7].handled = []
        self.expect()

    def test_a_planned_step_may_neither_fail_a_send_nor_leave_it_open(self) -> None:
        self.topics["plain"][60].error = "busy"
        self.topics["plain"][98].ended = None
        self.expect("upgrade: 2 refused, such as orders-go-plain 60 busy")

    def test_a_planned_step_repeats_under_one_percent_also_of_older_messages(self) -> None:
        self.topics["plain"][7].handled += [10, 11, 12, 60]
        self.expect()
        self.topics["plain"][8].handled.append(60)
        self.expect("upgrade: 2 repeated, such as orders-go-plain 7")

    def test_a_new_broker_name_excuses_only_prompt_repeats_of_unordered_remoting_consumers(self) -> None:
        for kind, queue, added, is_excused in [
            ("plain", "broker-a/0", 17, True),
            ("plain", "broker-a/0", 16, False),
            ("plain", "broker-a/0", 95, False),
            ("plain", "", 17, False),
            ("ordered", "broker-a/0", 17, False),
        ]:
            self.setUp()
            self.names_added = [added]
            for message in self.topics[kind][88:90]:
                message.queue = queue
                message.handled.append(96)
            self.expect(*([] if is_excused else [f"upgrade: 2 repeated, such as orders-go-{kind} 88"]))

    def test_a_later_fault_does_not_hide_what_a_planned_step_repeats(self) -> None:
        self.periods = [Period("upgrade", Cause.SERVERS, 0, 50), Period("crash", Cause.FAULT, 50, 100)]
        for message in self.topics["plain"][:2]:
            message.handled.append(60)
        self.expect("upgrade: 2 repeated, such as orders-go-plain 0")

    def test_a_delayed_message_must_wait(self) -> None:
        self.topics["delayed"][7].arrived = 8
        self.expect("crash: 1 early, such as orders-go-delayed 7")

    def test_a_topic_without_traffic_proves_nothing(self) -> None:
        del self.topics["delayed"][50:]
        self.expect("upgrade: no send to orders-go-delayed succeeded")

    def test_only_the_last_verdict_must_be_healthy(self) -> None:
        self.periods[0] = replace(self.periods[0], findings=("disk-filling",))
        self.expect()
        self.periods[1] = replace(self.periods[1], findings=("blocked-queue",))
        self.expect("at the end the doctor finds blocked-queue")

    def test_failed_sends_are_limited_for_each_topic_in_a_fault(self) -> None:
        for message in self.topics["plain"][7:10] + self.topics["ordered"][7:9] + self.topics["plain"][60:70]:
            message.error = "timeout"
        self.assertEqual(excess_failures(self.costs(), 3), [])
        self.assertEqual(excess_failures(self.costs(), 2), ["crash: 3 sends to orders-go-plain failed, more than 2"])

    def test_a_quick_run_fails_for_a_loss_but_not_for_a_pause_or_a_finding(self) -> None:
        self.topics["plain"][60].arrived = 90
        self.periods[1] = replace(self.periods[1], findings=("blocked-queue",))
        self.topics["plain"][7].handled = []
        self.assertEqual(missed_targets(self.costs(), [], is_quick=True), ["crash: 1 lost, such as orders-go-plain 7"])

    def test_pauses_span_failed_sends(self) -> None:
        self.topics["plain"][7].error = self.topics["plain"][8].error = "timeout"
        self.topics["plain"][20].arrived = 53
        self.assertEqual([cost.pauses["go"] for cost in self.costs()], [Pauses(2.25, 33, 0.5), Pauses(0.25, 0.5, 0.5)])
        self.expect()

    def test_a_message_that_arrives_half_a_minute_late_fails_a_planned_step(self) -> None:
        self.topics["plain"][60].arrived = 90
        self.expect("upgrade: the consumer of go paused for 30.0 s, more than 15 s")

    def clients_that_may_pause(self, event: str, pauses: Pauses) -> set[str]:
        cost = replace(self.costs()[0], period=Period(event, EVENTS[event].cause, 0, 50))
        return {client for client in CLIENTS if not missed_targets([replace(cost, pauses={client: pauses})], [])}

    def test_every_pause_has_a_bound_in_every_event(self) -> None:
        for event in EVENTS:
            self.assertEqual(self.clients_that_may_pause(event, Pauses(7, 7, 7)), set(CLIENTS), event)
            cut = CUT_SECONDS.get("long-cut" if event == "cuts-in-filter" else event, 0)
            for pauses in [Pauses(30 + cut, 2, 2), Pauses(2, 120, 2), Pauses(2, 2, 170)]:
                self.assertEqual(self.clients_that_may_pause(event, pauses), set(), event)
            self.assertEqual(self.clients_that_may_pause(event, Pauses(2, 2, 120)), set(), event)

    def test_an_ordered_queue_of_go_must_move_soon_after_the_last_of_several_deployments(self) -> None:
        period = Period("filter", Cause.APPLICATIONS, 0, 250, event_seconds=120)
        for client, seconds, fails in [("go", 200, False), ("go", 230, True), ("java5", 120, True)]:
            change = replace(self.costs()[0], period=period, pauses={client: Pauses(2, 2, seconds)})
            self.assertEqual(bool(missed_targets([change], [])), fails, (client, seconds))

    def test_a_failed_send_that_is_stored_later_is_no_pause_of_the_consumer(self) -> None:
        self.topics["plain"][60].arrived, self.topics["plain"][60].error = 90, "timeout"
        self.assertEqual(self.costs()[1].pauses["go"].consumer, 0.5)

    def test_a_fault_may_stop_a_remoting_consumer_only_soon_after_a_change_of_filters(self) -> None:
        change = replace(self.costs()[0], period=Period("filter", Cause.APPLICATIONS, 0, 50))
        for client, start, fails in [("java5", 50, False), ("java5", 180, True), ("python", 50, True)]:
            period = Period("crash", Cause.FAULT, start, start + 50)
            crash = replace(change, period=period, pauses={client: Pauses(2, 30, 2)})
            self.assertEqual(bool(missed_targets([change, crash], [])), fails, (client, start))

    def test_a_consumer_may_pause_for_half_a_minute_only_where_the_manual_says_so(self) -> None:
        for event, plain, ordered in [
            ("crash", {"go"}, {"go", "java-grpc", "python"}),
            ("reboot", set(), set()),
            ("queues", {"go", "java4", "java5"}, set()),
            ("broker-name", {"go", "java4", "java5"}, set()),
            ("consumers", set(CLIENTS), set(CLIENTS)),
        ]:
            self.assertEqual(self.clients_that_may_pause(event, Pauses(2, 30, 2)), plain, event)
            self.assertEqual(self.clients_that_may_pause(event, Pauses(2, 2, 30)), ordered, event)

    def test_the_table_has_the_longest_pause_and_the_number_of_events(self) -> None:
        costs = [replace(self.costs()[0], pauses={"go": Pauses(seconds, 2, 3)}) for seconds in (1, 30, 2)]
        head, _, row = tables.of_pauses(costs, {"go": "Go"}).splitlines()
        self.assertIn("(3)", head)
        self.assertIn("| 30.0 · 2.0 · 3.0 |", row)

    def test_the_table_of_kills_has_the_median_and_the_range_of_each_role(self) -> None:
        row = tables.of_kills({"Trireme": [Pauses(seconds, 2, 3) for seconds in (1, 30, 2)]}).splitlines()[-1]
        self.assertEqual(row, "| Trireme | 3 | 2.0 (1.0 to 30.0) | 2.0 (2.0 to 2.0) | 3.0 (3.0 to 3.0) |")

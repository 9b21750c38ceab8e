"""PYTHONPATH=tools/bench python3 -B -m unittest beside.tests"""

import math
import os
import select
import socket
import subprocess
import sys
import tempfile
import unittest
import xml.etree.ElementTree
from collections import Counter
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

from beside import results, steady
from beside.brokers import Refused
from beside.cases import CASES, ceiling
from beside.cases.ceiling import ThreadCost
from beside.cluster import Outcome, cluster_in
from beside.features import remoting, tools
from beside.features.pipeline import RESPONSE, Pipeline, request
from beside.gray.figures import Figures, figures_of, of_rounds, worse
from beside.processes import CORES, Sample, exact_cpu_seconds, limit_between
from beside.results import SERIES, Result
from beside.run import Cell, Run, Value

BENCH = Path(__file__).resolve().parent.parent
CELLS = [
    Cell("Peak", "msg/s", "Trireme", [33_456.7, 66_913.4, 40_000]),
    Cell("Peak", "limit", "Trireme", ["server"] * 3),
    Cell("Peak", "limit", "RocketMQ", ["server", "refuses sends", "server"]),
    Cell(SERIES, "p99, ms", "Trireme", [1, 10, 0, 10]),
]


class Results(unittest.TestCase):
    def test_a_cell_has_the_median_and_the_range_of_its_rounds_or_a_dash(self) -> None:
        self.assertEqual(results.tables(CELLS).splitlines()[2:], [
            "| | Trireme | RocketMQ |",
            "|---|---|---|",
            "| msg/s | 40,000 (33,500 to 66,900) | – |",
            "| limit | server | server ×2, refuses sends ×1 |",
        ])

    def test_the_page_names_the_cases_that_are_missing_or_met_a_busy_machine(self) -> None:
        page = results.page([Result("calm", "", [], 0, 0.02, CELLS), Result("busy", "", [], 0, 0.33, [])], ["left"], "")
        self.assertIn("Other programs used the processors during busy (33%).", page)
        self.assertIn("Not measured: left.", page)

    def test_the_chart_has_a_logarithmic_latency_with_a_gap_for_a_second_without_messages(self) -> None:
        paths = xml.etree.ElementTree.fromstring(results.picture(CELLS) or "").iter("{http://www.w3.org/2000/svg}path")
        lines = [path.get("d") for path in paths if path.get("fill") == "none"]
        self.assertEqual(lines, ["M248.0 220.0L424.0 155.0M776.0 155.0"])
        self.assertIsNone(results.picture(CELLS[:1]))

    def test_only_a_result_of_the_same_programs_and_settings_is_resumed(self) -> None:
        result = Result("features/grpc", "a", ["Trireme 1"], 0, 0, CELLS)
        with tempfile.TemporaryDirectory() as directory:
            out = Path(directory)
            self.assertIsNone(results.saved(out, result.name, "a"))
            result.save(out)
            self.assertEqual(results.saved(out, result.name, "a"), result)
            self.assertIsNone(results.saved(out, result.name, "b"))

    def test_no_two_cases_share_a_file(self) -> None:
        self.assertEqual(len({results.file_of(Path(), case.name) for case in CASES}), len(CASES))


class Rounds(unittest.TestCase):
    def test_sides_alternate_and_a_ratio_divides_the_results_of_one_round(self) -> None:
        rates: dict[str, list[Value]] = {"a": [10, 40, 90], "b": [5, "refused", 10]}
        turns = []

        def turn(side: str) -> dict[str, Value]:
            turns.append(side)
            return {"msg/s": rates[side].pop(0)}

        run = Run(Path(), Path(), rounds=3, is_smoke=True)
        cells = list(run.compare("", {side: partial(turn, side) for side in rates}))
        self.assertEqual("".join(turns), "abbaab")
        self.assertEqual({cell.column: cell.values for cell in cells},
                         {"a": [10, 40, 90], "b": [5, "refused", 10], "a ÷ b": [2, 9]})

    def test_fewer_than_five_rounds_are_refused(self) -> None:
        done = subprocess.run([sys.executable, BENCH / "measure", "--list", "--rounds=4"], capture_output=True,
                              text=True, check=False)
        self.assertEqual(done.returncode, 2)
        self.assertIn("a comparison needs 5", done.stderr)

    @patch.object(steady, "FREE_BYTES_MIN", 0)
    @patch.object(steady, "STEP_LOADS", 1)
    def test_a_jvm_is_loaded_until_its_rate_has_stopped_rising(self) -> None:
        def steps_until_steady(*rates: float) -> int | None:
            load = Mock(side_effect=[Outcome(rate, 0, "", {}, {}) for rate in rates])
            with patch("builtins.print"):
                state = steady.warm_up(Run(Path(), Path(tempfile.gettempdir())), load)
            return load.call_count if state == steady.STEADY else None

        self.assertEqual(steps_until_steady(10, 11, 40, 80, 98, 101, 99, 102, 500), 8)
        self.assertIsNone(steps_until_steady(*(1.04**number for number in range(steady.STEPS_MAX))))
        self.assertIsNone(steps_until_steady(*[100, 50] * steady.STEPS_MAX))
        with patch.object(steady, "FREE_BYTES_MIN", 10**30):
            self.assertIsNone(steps_until_steady(*[100] * steady.STEPS_MAX))
        compiling = (Counter({"1": number * 10**10}) for number in range(100))
        with patch.object(steady, "compiler_nanoseconds", side_effect=compiling):
            self.assertIsNone(steps_until_steady(*[100] * steady.STEPS_MAX))


class Ceiling(unittest.TestCase):
    def test_the_busiest_thread_of_any_replica_sets_the_ceiling_unless_it_is_a_network_thread(self) -> None:
        leader = [ThreadCost(15, "network"), ThreadCost(4, "raft-log"), ThreadCost(1, "raft-flush")]
        for follower_us, rate in (2, 250_000), (5, 200_000):
            figures = ceiling.estimate(leader, [ThreadCost(follower_us, "raft-log"), ThreadCost(9, "network")])
            self.assertEqual(figures["estimated ceiling, msg/s"], rate)
            self.assertEqual(figures["that thread, % of the leader"], 20)


class GrayFailures(unittest.TestCase):
    def test_late_and_unanswered_sends_are_not_in_time_and_a_gap_may_last_until_the_end(self) -> None:
        sent, acknowledged = {0: 9, 1: 10, 2: 11, 3: 12, 4: 13}, {0: 10.1, 1: 10.5, 2: 11.5, 3: 15}
        self.assertEqual(figures_of(sent, acknowledged, 10, 20), Figures(5, math.inf, 50))
        self.assertEqual(figures_of(sent, acknowledged, 10, 12), Figures(1, 500, 100))

    def test_a_build_is_worse_only_beyond_the_tolerance_or_with_a_loss_in_any_round(self) -> None:
        baseline = Figures(1, 100, 90, 2)
        self.assertEqual(worse(Figures(1.3, 240, 86, 3), baseline), [])
        self.assertEqual(worse(Figures(1.5, 260, 85, 4), baseline), ["gap", "p99", "in time", "terms"])
        self.assertEqual(worse(Figures(terms=1), Figures()), ["terms"])
        self.assertEqual(worse(of_rounds([Figures(), Figures(gap_seconds=9, lost=1), Figures()]), Figures()), ["lost"])


class Features(unittest.TestCase):
    def bodies_of(self, *frames: bytes, harmless: tuple[int, ...] = ()) -> list[bytes]:
        """What two requests return when a server writes these frames."""
        with (socket.create_server(("127.0.0.1", 0)) as server, Pipeline(server.getsockname()[1]) as pipeline,
              server.accept()[0] as peer):
            peer.sendall(b"".join(frames))
            return [response.body for response in pipeline.run([request(10, {})] * 2, harmless=harmless)]

    def test_a_request_that_is_refused_or_has_no_effect_is_no_result(self) -> None:
        done, busy = request(0, {}, b"done", RESPONSE), request(2, {}, b"busy", RESPONSE)
        self.assertEqual(self.bodies_of(done, request(40, {}, b"of the broker"), done), [b"done", b"done"])
        self.assertEqual(self.bodies_of(done, busy, harmless=(2,)), [b"done", b"busy"])
        for second in busy, request(0, {"withoutEffect": 1}, flag=RESPONSE):
            with self.assertRaises(Refused):
                self.bodies_of(done, second)

    def test_a_thread_that_spins_or_compiles_is_no_work_of_a_broker(self) -> None:
        for name, counts in ("TransactionalOp", False), ("C2 CompilerThre", False), ("SendMessage", True):
            script = f"printf '{name}' >/proc/$$/comm; for i in {{1..50000}}; do :; done; kill -STOP $$"
            with subprocess.Popen(["bash", "-c", script]) as process:
                os.waitid(os.P_PID, process.pid, os.WSTOPPED)
                cluster = Mock(servers=[Mock(process=process)])
                used, working = exact_cpu_seconds(cluster.servers), remoting.working_seconds(cluster)
                process.kill()
            self.assertAlmostEqual(working / used, int(counts), places=1)

    def test_only_a_complete_answer_of_a_tool_has_a_time(self) -> None:
        question = tools.Question("topics", "LAST")
        with self.assertRaisesRegex(Refused, "lacks T9"):
            tools.milliseconds(lambda _: "T8", question, "T9")
        pages = ['{"rows": ["T8"]}', '{"rows": ["T9"], "late": {"bench": 0}}', '{"rows": ["T9"], "late": {}}']
        with patch("time.sleep"):
            self.assertIsInstance(tools.milliseconds(lambda _: pages.pop(0), question, "T9", is_page=True), float)
        self.assertEqual(pages, [])


class Processes(unittest.TestCase):
    def test_the_client_is_the_limit_if_it_never_waits_or_takes_most_of_a_full_machine(self) -> None:
        start = Sample(0, 0, 0, 0, {})
        for machine, servers, client, runnable, limit in [
            (CORES, 1.5, 0.5, 0.6, "server"),
            (CORES, 1.5, 0.5, 0.95, "client"),
            (CORES, 1.8, 0.2, 0.95, "server"),
            (CORES, 0.5, 1.5, 0.6, "client"),
            (0.4, 0.1, 0.3, 0.3, "server"),
        ]:
            self.assertEqual(limit_between(start, Sample(1, machine, servers, client, {"1": runnable})), limit)

    def test_servers_end_when_their_run_is_killed(self) -> None:
        # The server prints its id itself, so that it is tied by then.
        start = ("import subprocess; from beside.processes import tied;"
                 "subprocess.run(tied(['sh', '-c', 'echo $$; exec sleep 1000']))")
        with subprocess.Popen([sys.executable, "-B", "-c", start], cwd=BENCH, stdout=subprocess.PIPE, text=True) as run:
            assert run.stdout
            self.assertTrue(run.stdout.readline().strip().isdigit())
            run.kill()
            # The server has the other end of the pipe, which therefore ends with it.
            self.assertEqual(select.select([run.stdout], [], [], 60)[0], [run.stdout])
            self.assertEqual(run.stdout.read(), "")

    def test_a_load_that_ends_early_is_an_error(self) -> None:
        with (cluster_in(Run(Path(), Path(tempfile.gettempdir()))) as cluster,
              self.assertRaisesRegex(RuntimeError, "true ended before it had measured"),
              cluster.program(["true"], 0) as measure):
            measure()

    def test_one_load_program_measures_several_times_and_its_compilers_count(self) -> None:
        figures = '{"acknowledged_per_second": %s, "failed": 0, "send": null, "end_to_end": null}'
        script = f"printf 'C2 CompilerThre' >/proc/$$/comm; printf 'measuring\\n{figures}\\n' 10 20; kill -STOP $$"
        with (cluster_in(Run(Path(), Path(tempfile.gettempdir()))) as cluster,
              cluster.program(["sh", "-c", script], 0) as measure):
            self.assertEqual([measure().rate, measure().rate], [10, 20])
            self.assertEqual(len(steady.compiler_nanoseconds()), 1)

"""What `measure` has found: a file for each case, and the tables and the chart that are made from those."""

import json
import math
import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median, mode

from beside import chart
from beside.processes import CORES
from beside.run import Cell, Value
from beside.system import Mode

PEAK = "Beside its peers: the peak, single / batched"
MODES = {"one server": Mode(1, False), "one server, synced": Mode(1, True), "three replicas": Mode(3, False),
         "three replicas, synced": Mode(3, True)}
LACKING = "–"
UNSTEADY = "not steady"
# A machine always has something to do, and the kernel's threads write for the servers.
BUSY = 0.1


@dataclass(frozen=True)
class Result:
    """Of one case."""

    name: str
    # Names the programs and the settings. A result with another one is never resumed or shown.
    stamp: str
    versions: list[str]
    unix_time: float
    share_of_others: float
    cells: list[Cell]

    def save(self, out: Path) -> None:
        file = file_of(out, self.name)
        file.parent.mkdir(exist_ok=True)
        file.with_suffix(".part").write_text(json.dumps(asdict(self)) + "\n")
        file.with_suffix(".part").replace(file)


def file_of(out: Path, name: str) -> Path:
    return out / "cases" / f"{name.replace('/', '.')}.json"


def saved(out: Path, name: str, stamp: str) -> Result | None:
    try:
        fields = json.loads(file_of(out, name).read_text())
    except (FileNotFoundError, ValueError):
        return None
    return Result(**fields | {"cells": [Cell(*cell) for cell in fields["cells"]]}) if fields["stamp"] == stamp else None


def median_of(values: Sequence[float | str]) -> float | str:
    """A figure needs most rounds. Otherwise the result is what the other rounds say in its place."""
    figures = [value for value in values if not isinstance(value, str)]
    return median(figures) if 2 * len(figures) > len(values) else mode(one for one in values if isinstance(one, str))


def medians(results: Iterable[Result]) -> list[Cell]:
    """Makes one cell of those that several rounds have measured."""
    rounds: dict[tuple[str, str, str], list[Value]] = {}
    for result in results:
        for table, row, column, value in result.cells:
            rounds.setdefault((table, row, column), []).append(value)

    def merged(values: list[Value]) -> Value:
        single = [value for value in values if isinstance(value, str | int | float)]
        lists = [value for value in values if not isinstance(value, str | int | float)]
        return [median_of(part) for part in zip(*lists, strict=True)] if len(lists) > len(single) else median_of(single)

    return [Cell(*place, merged(values)) for place, values in rounds.items()]


def number(value: float) -> str:
    """Three digits: the others change with each run."""
    decimals = 2 - math.floor(math.log10(abs(value))) if value else 0
    return f"{round(value, decimals):,.{0 if value == int(value) else min(max(decimals, 0), 2)}f}"


def text_of(value: Value) -> str:
    if isinstance(value, str):
        return value
    return " / ".join(map(text_of, value)) if isinstance(value, Sequence) else number(value)


def tables(cells: Iterable[Cell]) -> str:
    """Tables, rows and columns are in the order in which they first occur."""
    found: dict[str, dict[str, dict[str, str]]] = {}
    for table, row, column, value in cells:
        found.setdefault(table, {}).setdefault(row, {})[column] = text_of(value)
    lines = []
    for table, rows in found.items():
        columns = list(dict.fromkeys(column for values in rows.values() for column in values))
        lines += [f"## {table}", "", f"| | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|"]
        for row, values in rows.items():
            lines.append(f"| {row} | {' | '.join(values.get(column, LACKING) for column in columns)} |")
        lines.append("")
    return "\n".join(lines)


def page(results: Sequence[Result], missing: Sequence[str], conditions: str) -> str:
    cpus, memory = Path("/proc/cpuinfo").read_text().splitlines(), Path("/proc/meminfo").read_text()
    model = next((line.partition(": ")[2] for line in cpus if line.startswith("model name")), os.uname().machine)
    days = sorted({time.strftime("%Y-%m-%d", time.gmtime(result.unix_time)) for result in results})
    versions = dict.fromkeys(version for result in results for version in result.versions if version)
    machine = f"{CORES} cores ({model}), {int(memory.split()[1]) / 2**20:.0f} GiB"
    lines = ["# Performance", "", f"{', '.join([machine, *days])}.", f"{', '.join(versions)}. {conditions}", ""]
    if busy := [f"{one.name} ({one.share_of_others:.0%})" for one in results if one.share_of_others > BUSY]:
        lines += [f"Other programs used the processors during {', '.join(busy)}. Measure these again.", ""]
    if missing:
        lines += [f"Not measured: {', '.join(missing)}.", ""]
    text = tables(medians(results))
    if UNSTEADY in text:
        lines += [f'"{UNSTEADY}" replaces the result of a JVM whose rate still rose or varied, or that still compiled.',
                  "It also stands where a nearly full disk ended the warm-up.", ""]
    return "\n".join([*lines, text])


def picture(cells: Sequence[Cell], conditions: str) -> str:
    """Messages a second: a panel for each mode. The picture is shown without its page, so it has the conditions."""
    values = {(cell.row, cell.column): cell.value for cell in cells if cell.table == PEAK}
    systems = list(dict.fromkeys(system for _, system in values))

    def bars(title: str, system: str) -> list[tuple[str, float]]:
        rates, limits = values.get((f"{title}: msg/s", system)), values.get((f"{title}: limit", system))
        if not isinstance(rates, list) or not isinstance(limits, list):
            return [(LACKING, 0)]
        kinds = (kind + "*" * limit.startswith("client") for kind, limit in zip(("single", "batched"), limits))
        return [(rate, 0) if isinstance(rate, str) else (f"{number(rate)} {kind}", rate)
                for rate, kind in zip(rates, kinds, strict=True)]

    width, top = 208, 112
    notes = [f"All servers and the load generator share one machine with {CORES} cores and one disk. {conditions}",
             "Bodies of 1 KiB: 256 in flight, or 4,096 in batches.",
             "Each panel has its own scale. Kafka's clients batch by default. * The client was the limit."]
    parts = [chart.heading(24, "Messages a second, sent singly and in batches")]
    parts += [chart.note(44 + 18 * line, note) for line, note in enumerate(notes)]
    for column, title in enumerate(MODES):
        panel = {system: bars(title, system) for system in systems}
        parts.append(chart.panel(16 + width * column, top, width - 8, title.capitalize(), panel))
    return chart.picture(16 + width * len(MODES), top + 16 + chart.SYSTEM_HEIGHT * len(systems), parts)

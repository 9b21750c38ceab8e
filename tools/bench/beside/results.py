"""What `measure` has found: a file for each case, and the tables and the chart that are made from those."""

import json
import math
import os
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from beside import chart
from beside.processes import CORES
from beside.run import Cell, Value
from beside.steady import UNSTEADY

# The cells of this table have a value for each second. They go into the chart, and not onto the page.
SERIES = "series"
LACKING = "–"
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


def number(value: float) -> str:
    """Three digits: the others change with each run."""
    decimals = 2 - math.floor(math.log10(abs(value))) if value else 0
    return f"{round(value, decimals):,.{0 if value == int(value) else min(max(decimals, 0), 2)}f}"


def text_of(values: Sequence[Value]) -> str:
    """The median and the range of the numbers. A text is counted, unless all rounds have it."""
    numbers = [value for value in values if not isinstance(value, str)]
    texts = Counter(value for value in values if isinstance(value, str))
    parts = [text if count == len(values) else f"{text} ×{count}" for text, count in texts.most_common()]
    if numbers:
        spread = f" ({number(min(numbers))} to {number(max(numbers))})" if len(numbers) > 1 else ""
        parts.insert(0, number(median(numbers)) + spread)
    return ", ".join(parts) or LACKING


def tables(cells: Iterable[Cell]) -> str:
    """Tables, rows and columns are in the order in which they first occur."""
    found: dict[str, dict[str, dict[str, str]]] = {}
    for table, row, column, rounds in cells:
        if table != SERIES:
            found.setdefault(table, {}).setdefault(row, {})[column] = text_of(rounds)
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
    text = tables(cell for result in results for cell in result.cells)
    if UNSTEADY in text:
        lines += [f'"{UNSTEADY}" marks a JVM whose rate still rose or varied, or that still compiled. It may be faster',
                  "than its results show, so do not publish them.", ""]
    return "\n".join([*lines, text])


def picture(cells: Iterable[Cell]) -> str | None:
    """The chart of the series, if there are any. It is shown without its page, so it states the conditions."""
    panels: dict[str, dict[str, list[float]]] = {}
    for table, title, system, values in cells:
        if table == SERIES:
            panels.setdefault(title, {})[system] = [float(value) for value in values]
    caption = f"One server at half its own peak on {CORES} cores: 1 KiB, two consumers, segments roll and expire"
    return chart.picture(caption, panels) if panels else None

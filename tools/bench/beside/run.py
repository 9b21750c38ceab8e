"""What a run of `measure` consists of: cases, which yield the cells of tables."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

# A text stands where there is no number, and says why.
Value = float | str
# What one turn of one side has measured, by the row of its table.
Figures = dict[str, Value]
# Gets what a case needs from the network, which the case will not have. Returns the name and the version of that.
Fetch = Callable[[], str]
# The columns of a comparison with `--baseline`.
THIS_BUILD, OTHER_BUILD = "this build", "the other build"


class Cell(NamedTuple):
    table: str
    row: str
    column: str
    # One for each round.
    values: Sequence[Value]


def prefixed(prefix: str, figures: Figures) -> Figures:
    return {f"{prefix}: {row}": value for row, value in figures.items()}


def ratios_of(row: str, dividends: Sequence[Figures], divisors: Sequence[Figures]) -> list[float]:
    """One ratio for each round in which both sides have a number, so that a drift of the machine cancels out."""
    pairs = ((one.get(row), other.get(row)) for one, other in zip(dividends, divisors, strict=True))
    return [one / other for one, other in pairs
            if isinstance(one, int | float) and isinstance(other, int | float) and other]


@dataclass(frozen=True)
class Run:
    programs: Path
    # Where stores are, unless they are in memory.
    disk: Path
    seconds: int = 1
    rounds: int = 1
    baseline: Path | None = None
    # Only tries whether the cases work.
    is_smoke: bool = False

    @property
    def mqload(self) -> Path:
        """No package has this program, so it comes from the checkout unless it lies beside the others."""
        beside = self.programs / "mqload"
        return beside if beside.exists() else Path(__file__).resolve().parents[3] / "target/release/mqload"

    @property
    def builds(self) -> dict[str, Path]:
        return {THIS_BUILD: self.programs} | ({OTHER_BUILD: self.baseline} if self.baseline else {})

    def size(self, count: int) -> int:
        return max(1, count // 100) if self.is_smoke else count

    def warmup(self, seconds: int) -> int:
        return seconds // 10 if self.is_smoke else seconds

    def compare(self, table: str, sides: Mapping[str, Callable[[], Figures]],
                ratios: Sequence[tuple[str, str]] | None = None) -> Iterator[Cell]:
        """Gives each side one turn in each round, in reverse order in every other round.

        The table gets a column for each side, and for each pair of sides in `ratios`. By default the first side is
        divided by each of the others.
        """
        rounds: dict[str, list[Figures]] = {side: [] for side in sides}
        for number in range(self.rounds):
            for side in list(sides)[:: -1 if number % 2 else 1]:
                # The kernel must not write the dirty pages of one turn during the next.
                if not self.is_smoke:
                    os.sync()
                rounds[side].append(sides[side]())
        first, *others = sides
        ratios = [(first, other) for other in others] if ratios is None else ratios
        for row in dict.fromkeys(row for turns in rounds.values() for figures in turns for row in figures):
            for side, turns in rounds.items():
                yield Cell(table, row, side, [figures[row] for figures in turns if row in figures])
            for one, other in ratios:
                yield Cell(table, row, f"{one} ÷ {other}", ratios_of(row, rounds[one], rounds[other]))


@dataclass(frozen=True)
class Case:
    """What is measured, saved and repeated as a whole."""

    name: str
    # About how long it takes on two cores.
    seconds: int
    measure: Callable[[Run], Iterator[Cell]]
    fetches: Sequence[Fetch] = ()
    # The programs that it also takes from the other build, if there is one. A change of one makes its result old.
    compares: Sequence[str] = ()
    # A case whose results the manual does not have runs only if the command names it.
    is_published: bool = True

"""Interleaved measurements and their statistics."""

from __future__ import annotations

import dataclasses
import math
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence

TAIL = 0.025
"""The probability on each side of a confidence interval."""

Sample = dict[str, float]
"""The figures of one run, such as `rate` and `p50`."""

Results = dict[str, list[Sample]]
"""One sample per round for each subject."""

Subjects = dict[str, Callable[[], Sample]]


@dataclasses.dataclass
class Report:
    """The outcome of one section."""

    results: Results
    text: str
    """Markdown for the performance page."""
    comparisons: list[list[str]] = dataclasses.field(default_factory=list)
    """Rows for the table of ratios: Ticketing's setup, the competitor and the ratio."""

    def joined(self, other: Report) -> Report:
        """Appends a report whose text is a table with the same columns."""
        rows = other.text.split("\n", 2)[2]
        return Report(self.results | other.results, f"{self.text}\n{rows}", self.comparisons + other.comparisons)


def interleave(subjects: Mapping[str, Callable[[], Sample]], rounds: int) -> Results:
    """Runs each subject once per round. Alternate rounds run in reverse, which cancels drift."""
    results: Results = {name: [] for name in subjects}
    order = list(subjects)
    for _ in range(rounds):
        for name in order:
            results[name].append({key: round(value, 4) for key, value in subjects[name]().items()})
        order.reverse()
    return results


def median(samples: Sequence[Sample], figure: str = "rate") -> float:
    return statistics.median(sample[figure] for sample in samples)


def rate(samples: Sequence[Sample]) -> str:
    """Formats the median rate with three significant digits."""
    return f"{float(f'{median(samples):.3g}'):,.0f}"


def latencies(samples: Sequence[Sample]) -> list[str]:
    return [f"{median(samples, figure):.2f}" for figure in ("p50", "p99")]


def spread(values: Iterable[float]) -> str:
    """Formats values as their median, minimum and maximum."""
    ordered = sorted(values)
    middle = statistics.median(ordered)
    digits = 2 if middle < 10 else 1
    return f"{middle:.{digits}f} ({ordered[0]:.{digits}f}\N{EN DASH}{ordered[-1]:.{digits}f})"


def ratio(samples: Sequence[Sample], baseline: Sequence[Sample]) -> str:
    """Formats the spread of the rate ratios, each taken within one round."""
    return spread(one["rate"] / other["rate"] for one, other in zip(samples, baseline))


def ratio_interval(samples: Sequence[Sample], baseline: Sequence[Sample]) -> str:
    """Formats the median of the rate ratios with its 95 % confidence interval, which comes from the sign test."""
    ratios = sorted(one["rate"] / other["rate"] for one, other in zip(samples, baseline))
    count = len(ratios)
    tails = (sum(math.comb(count, below) for below in range(rank + 1)) / 2**count for rank in range(1, count))
    dropped = sum(tail <= TAIL for tail in tails)
    return spread(ratios[dropped : count - dropped])


def with_tasks(name: str, tasks: int) -> str:
    return f"{name}, {tasks} task{'s' * (tasks != 1)}"


def table(head: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    """Formats a table whose first `labels` columns are text."""
    alignment = ["---"] * labels + ["---:"] * (len(head) - labels)
    return "\n".join(f"| {' | '.join(row)} |" for row in [head, alignment, *rows])

"""Records the node states during a run and draws them as an SVG chart.

Each row shows a node; a new node reuses the row of one that has left. Below are the acknowledged writes per second.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from html import escape
from typing import Final

COLOURS: Final = {
    "leads": "#1f5fa8",
    "follows": "#a9c8e8",
    "cut off, leads": "#b3541e",
    "cut off, follows": "#f0b37e",
    "paused": "#8d6cab",
    "starting": "#d9d9d9",
    "down": "#ffffff",
}
MARKS: Final = {"kill": "#c0272d", "move": "#2f7d32", "full-disk": "#000000", "cut-snapshot": "#e0a800"}
"""Colours of the faults that are marked above a node's row."""

_LEFT: Final = 44
_TOP: Final = 62
_ROW: Final = 26
_BAR: Final = 16
_WRITES: Final = 90
_MIN_WIDTH: Final = 1000
_PIXELS_A_SECOND: Final = 3.0


@dataclass
class Span:
    """A node in one state, from `begin` to `end`, in seconds of the run."""

    id: int
    state: str
    begin: float
    end: float


class Timeline:
    """Collects successive observations of the cluster."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self.spans: list[Span] = []
        self.marks: list[tuple[float, int, str]] = []
        self.writes: list[tuple[float, int]] = []
        """Samples of (seconds into the run, total acknowledged writes)."""
        self._clock = clock
        self._began = clock()
        self._open: dict[int, Span] = {}

    def add(self, writes: int, states: Mapping[int, str], marks: Iterable[tuple[int, str]]) -> None:
        """Record the write count, each node's state, and the faults since the last call."""
        now = self._clock() - self._began
        self.writes.append((now, writes))
        self.marks += ((now, id, kind) for id, kind in marks if kind in MARKS)
        for id in self._open.keys() - states.keys():
            del self._open[id]
        for id, state in states.items():
            span = self._open.get(id)
            if span is not None:
                span.end = now
            if span is None or span.state != state:
                self._open[id] = Span(id, state, now, now)
                self.spans.append(self._open[id])

    def draw(self, title: str) -> str:
        """Return the picture as SVG."""
        end = max(self.writes[-1][0] if self.writes else 0.0, 1.0)
        scale = max(_PIXELS_A_SECOND, _MIN_WIDTH / end)
        rows = _rows(self.spans)
        bottom = _TOP + _ROW * (max(rows.values(), default=0) + 1) + 14
        width, height = _LEFT + end * scale + 16, bottom + _WRITES + 34
        parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height}" '
            'font-family="system-ui, sans-serif" font-size="11">',
            '<rect width="100%" height="100%" fill="#fff"/>',
            f'<text x="{_LEFT}" y="18" font-size="14">{escape(title)}</text>',
            *_legend(),
            *self._bars(rows, scale),
            *self._seconds(scale, bottom),
            "</svg>",
        ]
        return "\n".join(parts)

    def _bars(self, rows: Mapping[int, int], scale: float) -> Iterable[str]:
        labelled: set[int] = set()
        for span in self.spans:
            x, y = _LEFT + span.begin * scale, _TOP + _ROW * rows[span.id]
            wide = max((span.end - span.begin) * scale, 0.5)
            line = ' stroke="#999" stroke-width="0.5"' if span.state == "down" else ""
            about = escape(f"node {span.id} {span.state}, {span.begin:.1f} to {span.end:.1f} s")
            yield (
                f'<rect x="{x:.1f}" y="{y}" width="{wide:.1f}" height="{_BAR}" fill="{COLOURS[span.state]}"{line}>'
                f"<title>{about}</title></rect>"
            )
        for span in self.spans:
            if span.id not in labelled:
                labelled.add(span.id)
                x, y = _LEFT + span.begin * scale, _TOP + _ROW * rows[span.id]
                yield f'<path d="M{x:.1f} {y - 4}v{_BAR + 6}" stroke="#222"/>'
                halo = 'stroke="#fff" stroke-width="2" paint-order="stroke"'
                yield f'<text x="{x + 2:.1f}" y="{y + 12}" {halo}>{span.id}</text>'
        for moment, id, kind in self.marks:
            if id in rows:
                x, y = _LEFT + moment * scale, _TOP + _ROW * rows[id]
                yield f'<path d="M{x - 3:.1f} {y - 6}h6l-3 6z" fill="{MARKS[kind]}"><title>{kind}</title></path>'

    def _seconds(self, scale: float, bottom: int) -> Iterable[str]:
        """Yield the SVG for the writes-per-second bars and the time axis."""
        rates = _rates(self.writes)
        most = max(rates, default=0) or 1
        floor = bottom + _WRITES
        for second, rate in enumerate(rates):
            tall = rate / most * (_WRITES - 14)
            yield (
                f'<rect x="{_LEFT + second * scale:.1f}" y="{floor - tall:.1f}" width="{max(scale - 0.5, 0.5):.1f}" '
                f'height="{tall:.1f}" fill="#5a9a6b"><title>{rate} writes in second {second}</title></rect>'
            )
        yield f'<text x="{_LEFT}" y="{bottom + 6}">writes a second, up to {most}</text>'
        step = 10 if len(rates) <= 200 else 60
        for second in range(0, len(rates) + 1, step):
            x = _LEFT + second * scale
            yield f'<path d="M{x:.1f} {floor}v5" stroke="#222"/>'
            yield f'<text x="{x:.1f}" y="{floor + 17}" text-anchor="middle">{second} s</text>'


def _legend() -> Iterable[str]:
    x = _LEFT
    for name, colour in COLOURS.items():
        yield f'<rect x="{x}" y="28" width="12" height="12" fill="{colour}" stroke="#999" stroke-width="0.5"/>'
        yield f'<text x="{x + 16}" y="38">{name}</text>'
        x += 32 + 6 * len(name)
    for name, colour in MARKS.items():
        yield f'<path d="M{x} 31h8l-4 7z" fill="{colour}"/><text x="{x + 12}" y="38">{name}</text>'
        x += 28 + 6 * len(name)


def _rows(spans: Iterable[Span]) -> dict[int, int]:
    """Assign each node the first row (from 0) that is free when the node appears."""
    lives: dict[int, list[float]] = {}
    for span in spans:
        lifetime = lives.setdefault(span.id, [span.begin, span.end])
        lifetime[1] = max(lifetime[1], span.end)
    rows: dict[int, int] = {}
    ends: list[float] = []
    for id, (begin, end) in sorted(lives.items(), key=lambda one: (one[1][0], one[0])):
        row = next((number for number, taken in enumerate(ends) if taken <= begin), len(ends))
        ends[row : row + 1] = [end]
        rows[id] = row
    return rows


def _rates(writes: Iterable[tuple[float, int]]) -> list[int]:
    """Return how many writes there were in each second."""
    rates: list[int] = []
    before = 0
    for moment, count in writes:
        rates += [0] * (int(moment) + 1 - len(rates))
        rates[int(moment)] += count - before
        before = count
    return rates

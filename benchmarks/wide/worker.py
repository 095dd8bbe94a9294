"""`python -m benchmarks.wide.worker AREA TEXT`: time the uses of an area whose names contain a text.

It prints a line of JSON for each use. Its process imports the build that is measured.
"""

from __future__ import annotations

import json
import sys
from dataclasses import asdict
from importlib import import_module

from benchmarks.wide.use import measure

if __name__ == "__main__":
    _, area, text = sys.argv
    for use in import_module(f"benchmarks.wide.areas.{area}").uses():
        if text in use.name:
            print(json.dumps(asdict(measure(use))), flush=True)

"""A service whose synced writes to the log hang while a file exists. It prints who announces a hung disk.

hanging_disk.py FILE NAME=VALUE...
"""

import asyncio
import os
import sys
import threading
import time
from pathlib import Path

from pyraft.service import Service, Settings

FILE, *SETTINGS = sys.argv[1:]
pwrite = os.pwrite


def hanging_pwrite(*arguments):
    while threading.current_thread().name.startswith("log") and Path(FILE).exists():
        time.sleep(0.02)
    return pwrite(*arguments)


async def serve():
    async with Service(settings=Settings.from_env(dict(f"PYRAFT_{one}".split("=", 1) for one in SETTINGS))) as app:
        while True:
            for id, levels in app.node.group.announcements().items():
                if "pyraft.hung_disk" in levels:
                    print(f"node {id} announces a hung disk", flush=True)
            await asyncio.sleep(0.2)


os.pwrite = hanging_pwrite
asyncio.run(serve())

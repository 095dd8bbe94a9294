"""Pickle configurations, each with the names and values of its options: `pickled_config.py FILE`.

No two numbers are equal, and each switch is flipped in one configuration, so that no value can take another's place.
"""

import pickle
import sys
from dataclasses import fields, replace
from pathlib import Path
from random import Random

from pyraft import Config, MemoryStorage, ReadOnlyOption
from raftpb import ConfState, Entry, HardState

storage = MemoryStorage()
storage.append([Entry(term=2, index=1, data=b"kept")])
storage.set_hard_state(HardState(term=2))
plain = Config(id=7, storage=storage, random=Random(5))
numbers = {"election_tick": 31, "heartbeat_tick": 3, "applied": 1, "max_inflight_bytes": 1 << 30}
sizes = [field.name for field in fields(Config) if field.name.startswith("max_")]
configs = [
    plain,
    replace(plain, **{name: 1000 + number for number, name in enumerate(sizes)} | numbers),
    replace(plain, conf_state=ConfState(voters=[7, 8]), read_only_option=ReadOnlyOption.ReadOnlyLeaseBased),
    *(replace(plain, **{one.name: not one.default}) for one in fields(Config) if isinstance(one.default, bool)),
]
pairs = [(config, {field.name: getattr(config, field.name) for field in fields(Config)}) for config in configs]
Path(sys.argv[1]).write_bytes(pickle.dumps(pairs))

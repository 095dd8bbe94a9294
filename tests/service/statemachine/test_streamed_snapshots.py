"""A service's snapshot is written and read in pieces, and is still plain MessagePack."""

import os
import tracemalloc

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyraft.host.membership import Members
from pyraft.host.snapshots.store import snapshots_in
from pyraft.service import Service
from pyraft.service.statemachine.machine import Machine
from pyraft.service.statemachine.snapshot_file import MAGIC
from pyraft.service.store.snapshot import SavedStore
from raftpb import SnapshotMetadata


def new_machine():
    return Machine(Service().schema)


def machine_with(values, revision=1):
    machine = new_machine()
    machine.states["parts"].keys.advance(revision)
    for key, value in values.items():
        machine.states["parts"].put(key, value, 0, None)
    return machine


def check_is_as_msgspec_writes(machine, values):
    data = machine.capture()()
    body = data[len(MAGIC) + 1 :]
    whole = msgspec.msgpack.decode(body, type=tuple[str, int, int, dict[str, bytes]])
    saved = msgspec.msgpack.decode(whole[3]["parts"], type=SavedStore)
    assert msgspec.msgpack.encode(whole) == body
    assert msgspec.msgpack.encode(saved) == whole[3]["parts"]
    assert {key.decode(): value for key, value, _ in saved.pairs} == values
    loaded = new_machine()
    loaded.install(data)
    assert (loaded.digest(), loaded.capture()()) == (machine.digest(), data)


@pytest.mark.slow
@given(
    st.dictionaries(st.text(max_size=300), st.sampled_from([0, 255, 256, 65_535, 65_536]).map(bytes), max_size=20),
    st.sampled_from([1, 120, 250, 65_530, 2**32 - 5, 2**52]),
)
def test_a_streamed_snapshot_has_the_bytes_that_msgspec_writes(values, revision):
    check_is_as_msgspec_writes(machine_with(values, revision), values)


@pytest.mark.long
def test_a_snapshot_of_65536_keys_has_the_bytes_that_msgspec_writes():
    values = {str(number): b"" for number in range(2**16)}
    check_is_as_msgspec_writes(machine_with(values), values)


def test_a_snapshot_that_is_truncated_or_has_trailing_bytes_is_refused_and_leaves_the_state_unchanged():
    data = machine_with({"a": b"1", "b": bytes(300)}).capture()()
    machine = machine_with({"kept": b"yes"})
    before = machine.digest()
    for wrong in (*(data[:end] for end in range(len(data))), data + b"\0"):
        with pytest.raises(ValueError, match="snapshot"):
            machine.install(wrong)
    assert machine.digest() == before


@pytest.mark.slow
def test_writing_a_snapshot_holds_no_copy_of_the_data_in_memory_and_installing_holds_one(tmp_path):
    machine = machine_with({str(number): os.urandom(10_000) for number in range(6000)})
    size, store, other = machine.states["parts"].keys.size, snapshots_in(tmp_path), new_machine()
    tracemalloc.start()
    try:
        writer = store.begin(1)
        machine.capture().write(writer)
        snapshot = writer.finish(SnapshotMetadata(index=1, term=1), Members(), b"", has_machine=True)
        _, for_making = tracemalloc.get_traced_memory()
        with store.open(1, snapshot) as reader:
            other.install_files(reader)
        _, for_installing = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert other.digest() == machine.digest()
    assert for_making < 0.25 * size
    assert for_installing < 1.25 * size

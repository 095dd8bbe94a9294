"""A recording of a loop on `Requests` shows its commands in the viewer, and gives them to a new state."""

import asyncio
import inspect
import json
import pickle
import sys
import textwrap

import pytest
from msgspec import msgpack
from request_nodes import play

from pyraft.io import Requests
from pyraft.io.requests.stored import TAG_BYTES, tagged
from rafttest.record import Player, RecordingNode, read_segment
from rafttest.view.commands import describe_commands
from rafttest.view.encoding import encode
from rafttest.view.from_recording import timeline_of_recording
from rafttest.view.timeline import quote_start

COMMANDS = [{"account": "ann", "amount": 5}, ["put", "grüße"]]
SHOWN = "{'account': 'ann', 'amount': 5}, ['put', 'grüße']"


def record(folder, monkeypatch, **options):
    """Return the segment of a follower that has proposed `COMMANDS`, and then seen another node's write."""

    async def scenario(nodes):
        def wrap(node):
            return RecordingNode(node.config, folder / "recording") if node.config.id == 2 else node

        await nodes.found(3, wrap=wrap, **options)
        await asyncio.gather(*map(nodes[2].requests.submit, COMMANDS))
        await nodes[1].requests.write("last")
        await nodes[2].requests.read()
        await nodes.stop(2)
        nodes[2].node.close()

    play(scenario, folder, monkeypatch)
    (segment,) = (folder / "recording").iterdir()
    return segment


@pytest.mark.parametrize("options", [{}, {"encode": msgpack.encode, "decode": msgpack.decode}], ids=["JSON", "msgpack"])
def test_viewer_shows_the_commands_of_proposals_and_entries(options, tmp_path, monkeypatch):
    timeline = timeline_of_recording(record(tmp_path, monkeypatch, **options))
    assert f"propose {SHOWN}" in [event.text for event in timeline.events]
    assert {SHOWN, "'last'"} <= {entry[-1] for entry in encode(timeline)["entries"]}


def test_example_of_handed_out_gives_a_new_state_every_command_once(tmp_path, monkeypatch):
    player, state = Player(read_segment(record(tmp_path, monkeypatch))), []
    example = textwrap.dedent(inspect.getdoc(Player.handed_out).split("```")[1].removeprefix("python"))
    exec(example, {"player": player, "apply_commands": state.extend, "Requests": Requests})
    assert state == [*COMMANDS, "last"]


@pytest.mark.parametrize(
    "payload",
    [b"", b"x=1", b'"no list"', pickle.dumps([1]), b"[" * 100_000, b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff"],
    ids=["empty", "text", "no list", "pickle", "deep JSON", "deep msgpack", "long msgpack"],
)
def test_commands_in_another_encoding_are_quoted_without_their_tag(payload):
    assert describe_commands(tagged(bytes(TAG_BYTES), payload)) == quote_start(payload)


def test_without_msgspec_only_json_is_decoded(monkeypatch):
    packed = msgpack.encode(["a"])
    monkeypatch.setitem(sys.modules, "msgspec", None)
    assert describe_commands(tagged(b"", json.dumps(["a"]).encode())) == "'a'"
    assert describe_commands(tagged(b"", packed)) == r'"\x91\xa1a"'

"""`NodeTable`: which information about a node takes precedence, limits, persistence, and admission."""

from __future__ import annotations

import asyncio
import json
import logging
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from waiting import until

from pyraft.disk.identity import Identity
from pyraft.host.net import nodes as module
from pyraft.host.net.nodes import Hello, Node, NodeTable
from pyraft.net.refusal import PeerRefusedError, Refusal

ME = Identity(cluster="c", cluster_id="f", node=1, directory=11, incarnation=1)
TWO = Node(id=2, address="10.0.0.2:1", client="http://two", directory=22, incarnation=3, nonce=33)


def table(identity: Identity = ME, text: str = "") -> NodeTable:
    async def admit(_cluster_id: str) -> None:
        await asyncio.sleep(0)

    made = NodeTable(identity, nonce=1, admit=admit, address="10.0.0.1:1", client="http://one")
    made.decode(text)
    return made


def hello(node: Node = TWO, to: int = 1, cluster_id: str = "f") -> Hello:
    return Hello(cluster="c", cluster_id=cluster_id, to=to, node=node)


def accept(nodes: NodeTable, said: Hello) -> None:
    nodes.learn(asyncio.run(nodes.check_hello(said)))


class TestLearning:
    def test_address_from_a_nodes_own_handshake_overrides_second_hand_addresses(self) -> None:
        nodes = table()
        nodes.hint(2, "10.0.0.9:1")
        nodes.hint(2, "http://10.0.0.8:1/")
        assert nodes.get(2) == Node(id=2, address="10.0.0.8:1")
        accept(nodes, hello())
        nodes.hint(2, "10.0.0.9:1")
        assert nodes.get(2) == TWO

    def test_address_set_with_relocate_holds_until_the_relocated_nodes_next_handshake(self) -> None:
        nodes = table()
        accept(nodes, hello())
        nodes.relocate(2, "http://10.1.0.2:1")
        nodes.merge([TWO])  # who has not heard of it
        assert nodes.get(2) == replace(TWO, address="10.1.0.2:1")
        with pytest.raises(PeerRefusedError):
            accept(nodes, hello(replace(TWO, directory=5)))
        accept(nodes, hello())
        assert nodes.get(2) == TWO
        with pytest.raises(ValueError, match="expected an address"):
            nodes.relocate(2, "nonsense")

    def test_an_invalid_address_hint_is_ignored_and_logged_once(self, caplog: pytest.LogCaptureFixture) -> None:
        nodes = table()
        for _ in range(3):
            nodes.hint(2, "nonsense")
        assert nodes.get(2) == Node(id=2)
        nodes.hint(2, "10.0.0.2:1")
        nodes.hint(2, "nonsense")
        assert nodes.get(2) == Node(id=2, address="10.0.0.2:1")
        assert len(caplog.records) == 1

    @pytest.mark.parametrize(
        ("heard", "is_taken"),
        [
            pytest.param(replace(TWO, incarnation=4, address="10.0.0.3:1", nonce=44), True, id="a later start"),
            pytest.param(replace(TWO, address="10.0.0.3:1"), False, id="the same start"),
            pytest.param(replace(TWO, incarnation=2, address="10.0.0.3:1"), False, id="an earlier start"),
            pytest.param(replace(TWO, incarnation=9, directory=23), False, id="another directory"),
            pytest.param(replace(TWO, incarnation=9, address="nonsense"), False, id="no address"),
            pytest.param(Node(id=2, address="10.0.0.3:1"), False, id="hearsay"),
        ],
    )
    def test_second_hand_node_record_is_accepted_only_if_valid_and_from_a_later_start_on_the_same_directory(
        self, heard: Node, is_taken: bool
    ) -> None:
        nodes = table()
        nodes.merge([TWO])
        nodes.merge([heard, replace(heard, id=1)])
        assert nodes.get(2) == (heard if is_taken else TWO)
        assert nodes.get(1) == nodes.me, "nobody knows better who this node is"

    @given(st.permutations([replace(TWO, incarnation=start, nonce=start) for start in range(1, 6)]))
    def test_merging_records_of_a_node_in_any_order_keeps_the_one_from_its_latest_start(
        self, heard: list[Node]
    ) -> None:
        nodes = table()
        for node in heard:
            nodes.merge([node])
        assert nodes.get(2) == replace(TWO, incarnation=5, nonce=5)

    def test_watchers_are_called_only_for_actual_changes(self) -> None:
        nodes = table()
        changes: list[str] = []
        moves: list[int] = []
        nodes.watch(lambda: changes.append(nodes.encode()))
        nodes.watch_addresses(moves.append)
        nodes.hint(2, "10.0.0.2:1")
        nodes.merge([TWO])
        nodes.merge([TWO])
        nodes.remove(2)
        nodes.remove(2)
        nodes.add(2)
        nodes.add(2)
        assert len(changes) == len(set(changes)) + 1 == 4, "removed and added is as before"
        assert moves == [2]

    def test_a_refused_hello_leaves_the_table_unchanged(self) -> None:
        nodes = table()
        accept(nodes, hello())
        before = nodes.encode()
        for said in (hello(replace(TWO, directory=5)), hello(replace(TWO, id=3), cluster_id="e"), hello(to=9)):
            with pytest.raises(PeerRefusedError):
                accept(nodes, said)
        assert nodes.encode() == before

    def test_the_second_of_two_concurrent_processes_with_one_node_id_is_refused(self) -> None:
        nodes = table()
        first, second = (asyncio.run(nodes.check_hello(hello(replace(TWO, nonce=nonce)))) for nonce in (5, 6))
        nodes.learn(first)
        with pytest.raises(PeerRefusedError, match="two processes run as node 2"):
            nodes.learn(second)

    def test_a_hello_without_a_usable_address_is_refused_as_malformed(self) -> None:
        for address in ("", "0.0.0.0:1", "nonsense"):
            with pytest.raises(PeerRefusedError, match="say where it listens") as refusal:
                accept(table(), hello(replace(TWO, address=address)))
            assert refusal.value.code is Refusal.MALFORMED


class TestLimits:
    def test_a_full_table_forgets_removed_nodes_first(
        self, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
    ) -> None:
        monkeypatch.setattr(module, "MAX_NODES", 3)
        nodes = table()
        for id in (3, 4, 5):
            nodes.hint(id, f"10.0.0.{id}:1")
        nodes.remove(4)
        nodes.hint(6, "10.0.0.6:1")
        assert {node.id for node in nodes} == {3, 5, 6}
        for id in range(7, 100):
            nodes.hint(id, "10.0.0.7:1")
        assert {node.id for node in nodes} == {3, 5, 6}
        assert len(caplog.records) == 1
        with pytest.raises(PeerRefusedError, match="knows 3 nodes, the most it can") as refusal:
            accept(nodes, hello())
        assert refusal.value.code is Refusal.BUSY

    @pytest.mark.parametrize(
        ("changes", "reason"),
        [
            ({"node": 0}, "a node's id"),
            ({"directory": 0}, "the directory"),
            ({"incarnation": 2**64}, "the incarnation"),
            ({"cluster": "ä" * 101}, "at most 200 bytes"),
        ],
    )
    def test_an_identity_with_an_out_of_range_field_raises_value_error(
        self, changes: dict[str, object], reason: str
    ) -> None:
        with pytest.raises(ValueError, match=reason):
            table(replace(ME, **changes))  # type: ignore[arg-type]


class TestSurviving:
    def test_nodes_and_removals_survive_encode_and_decode(self) -> None:
        nodes = table()
        nodes.merge([TWO, Node(id=3)])
        nodes.remove(3)
        again = table(text=nodes.encode())
        assert again.encode() == nodes.encode()
        assert list(again) == [TWO]
        assert again.is_removed(3)
        with pytest.raises(PeerRefusedError) as refusal:
            accept(again, hello(replace(TWO, directory=5, incarnation=9)))
        assert refusal.value.code is Refusal.OTHER_DIRECTORY

    @given(st.text(max_size=200))
    def test_decoding_arbitrary_nonempty_text_raises_value_error(self, text: str) -> None:
        try:
            table(text=text)
        except ValueError:
            return
        assert text == ""

    @pytest.mark.parametrize(
        "changes",
        [
            pytest.param({"format": 2}, id="a later format"),
            pytest.param({"nodes": [[2, "a:1", "", 1, 1]]}, id="a missing field"),
            pytest.param({"nodes": [[2, "a:1", "", 1, 1, -1]]}, id="a number out of range"),
            pytest.param({"nodes": [[2, 5, "", 1, 1, 1]]}, id="a number for a text"),
            pytest.param({"nodes": 5}, id="no list"),
            pytest.param({"removed": [0]}, id="no id"),
        ],
    )
    def test_decoding_a_malformed_table_raises_value_error(self, changes: dict[str, object]) -> None:
        text = json.dumps(json.loads(table().encode()) | changes)
        with pytest.raises(ValueError, match="expected"):
            table(text=text)

    def test_the_table_encodes_to_its_golden_json(self) -> None:
        nodes = table()
        nodes.merge([TWO])
        nodes.remove(3)
        assert nodes.encode() == (
            '{"format": 1, "nodes": [[2, "10.0.0.2:1", "http://two", 22, 3, 33], [3, "", "", 0, 0, 0]], "removed": [3]}'
        )


class TestAdmission:
    JOINER = replace(ME, cluster_id="")

    def test_joining_node_stores_its_cluster_id_once_when_several_peers_connect_concurrently(self) -> None:
        async def test() -> None:
            admitted: list[str] = []
            durable = asyncio.Event()

            async def admit(cluster_id: str) -> None:
                admitted.append(cluster_id)
                await durable.wait()

            nodes = NodeTable(self.JOINER, nonce=1, admit=admit, address="10.0.0.1:1")
            first = asyncio.create_task(nodes.check_hello(hello()))
            second = asyncio.create_task(nodes.check_hello(hello(replace(TWO, id=3))))
            other = asyncio.create_task(nodes.check_hello(hello(replace(TWO, id=4), cluster_id="e")))
            await until(lambda: admitted)
            assert nodes.identity.cluster_id == ""
            first.cancel()  # its connection was lost
            await asyncio.sleep(0)
            durable.set()
            await second
            with pytest.raises(PeerRefusedError) as refusal:
                await other
            assert refusal.value.code is Refusal.OTHER_CLUSTER
            assert admitted == ["f"]
            assert list(nodes) == [], "nothing is learnt before both have agreed"

        asyncio.run(test())

    def test_joining_node_that_fails_to_store_its_cluster_id_refuses_the_handshake_and_accepts_a_retry(self) -> None:
        async def test() -> None:
            failures = [OSError("disk")]
            reported: list[object] = []
            asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))

            async def admit(_cluster_id: str) -> None:
                if failures:
                    raise failures.pop()

            nodes = NodeTable(self.JOINER, nonce=1, admit=admit, address="10.0.0.1:1")
            with pytest.raises(PeerRefusedError, match="see its log"):
                await nodes.check_hello(hello())
            assert [str(error) for error in reported] == ["disk"]
            assert nodes.identity.cluster_id == ""
            await nodes.check_hello(hello())
            assert nodes.identity.cluster_id == "f"

        asyncio.run(test())


@pytest.fixture(autouse=True)
def _log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pyraft.host")

"""Trace commands that drive one node, as its application or its clock would.

Resulting messages and writes appear only in the node's next Ready. A dropped read or a refused `forget-leader` is
logged, not treated as an error.

Source: the matching etcd rafttest/interaction_env_handler_*.go files; read-index is pyraft's own.
"""

from __future__ import annotations

import re
from typing import Final

from pyraft.core.errors import MisuseError, ReadDroppedError
from raftpb.confchange import AnyConfChange, ConfChange, ConfChangeSingle, ConfChangeV2
from raftpb.enums import (
    TRANSITION_AUTO,
    TRANSITION_JOINT_EXPLICIT,
    TRANSITION_JOINT_IMPLICIT,
    ConfChangeTransition,
)
from rafttest.trace.command import Command, CommandError, InvalidArgumentError, to_bool, to_steps
from rafttest.trace.interaction.cluster import InteractionCluster

_TRANSITIONS: Final[dict[str, ConfChangeTransition]] = {
    "auto": TRANSITION_AUTO,
    "implicit": TRANSITION_JOINT_IMPLICIT,
    "explicit": TRANSITION_JOINT_EXPLICIT,
}


def campaign(cluster: InteractionCluster, command: Command) -> None:
    (node_id,) = command.words()
    cluster.node(node_id).raw.campaign()


def tick_election(cluster: InteractionCluster, command: Command) -> None:
    """Tick the node `Config.election_tick` times."""
    (node_id,) = command.words()
    node = cluster.node(node_id)
    for _ in range(node.config.election_tick):
        node.raw.tick()


def tick_heartbeat(cluster: InteractionCluster, command: Command) -> None:
    """Tick the node `Config.heartbeat_tick` times."""
    (node_id,) = command.words()
    node = cluster.node(node_id)
    for _ in range(node.config.heartbeat_tick):
        node.raw.tick()


def propose(cluster: InteractionCluster, command: Command) -> None:
    node_id, data = command.words()
    cluster.node(node_id).raw.propose(data.encode())


def propose_conf_change(cluster: InteractionCluster, command: Command) -> None:
    """Propose the membership change in the command's input. Empty input leaves a joint configuration."""
    node = cluster.node(command.words()[0])
    if steps := [word for word in command.words()[1:] if re.fullmatch(r"[vlru]\d+", word)]:
        raise CommandError(f"write the steps, such as {steps[0]}, on the line after the command")
    v1 = False
    transition = TRANSITION_AUTO
    for argument in command.arguments:
        for value in argument.values:
            if argument.key == "v1":
                v1 = _to_bool(value)
            elif argument.key == "transition":
                transition = _to_transition(value)
            else:
                raise InvalidArgumentError(f"unknown command {argument.key}")
    node.raw.propose_conf_change(_change(v1, transition, to_steps(command.input)))


def _to_bool(text: str) -> bool:
    try:
        return to_bool(text)
    except CommandError:
        raise InvalidArgumentError(f'strconv.ParseBool: parsing "{text}": invalid syntax') from None


def _to_transition(text: str) -> ConfChangeTransition:
    if text not in _TRANSITIONS:
        raise InvalidArgumentError(f"unknown transition {text}")
    return _TRANSITIONS[text]


def _change(v1: bool, transition: ConfChangeTransition, steps: list[ConfChangeSingle]) -> AnyConfChange:
    if not v1:
        return ConfChangeV2(steps, transition)
    if len(steps) > 1 or transition is not TRANSITION_AUTO:
        raise InvalidArgumentError("v1 conf change can only have one operation and no transition")
    if not steps:
        raise CommandError("a v1 membership change needs one step as input")
    return ConfChange(steps[0].type, steps[0].node_id)


def read_index(cluster: InteractionCluster, command: Command) -> None:
    """Send a ReadIndex request. Its result, if any, appears in a later Ready."""
    node_id, context = command.words()
    try:
        cluster.node(node_id).raw.read_index(context.encode())
    except ReadDroppedError as error:
        cluster.output.info("%s: %s", node_id, error)


def transfer_leadership(cluster: InteractionCluster, command: Command) -> None:
    """Ask the node `from` to transfer leadership to the node `to`."""
    given = command.value("from"), command.value("to")
    if given[0] is None or given[1] is None:
        raise CommandError("transfer-leadership needs from=ID and to=ID")
    cluster.node(given[0]).raw.transfer_leader(cluster.node(given[1]).id)


def forget_leader(cluster: InteractionCluster, command: Command) -> None:
    (node_id,) = command.words()
    try:
        cluster.node(node_id).raw.forget_leader()
    except MisuseError as error:
        cluster.output.info("%s: %s", node_id, error)


def report_unreachable(cluster: InteractionCluster, command: Command) -> None:
    """Report to a node that another could not be reached."""
    nodes = cluster.some_nodes(command.words())
    if len(nodes) != 2:
        raise InvalidArgumentError("must specify exactly two node indexes: node on which to report, and reported node")
    nodes[0].raw.report_unreachable(nodes[1].id)

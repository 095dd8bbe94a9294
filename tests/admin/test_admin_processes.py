"""The admin commands and the dashboard, against real processes with default settings."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest
from admin_cluster import patient, pyraft  # noqa: F401
from chromium import Browser
from waiting import blocking_until

from pyraft.admin import client
from pyraft.processes import Child, Supervisor, free_ports
from rafttest.cli.view import find_chromium

pytestmark = pytest.mark.long


class Nodes(Supervisor):
    """Three founders with two groups, and a node that may join."""

    def __init__(self, folder, first=1):
        places = [f"127.0.0.1:{port}" for port in free_ports(8)]
        self.own, self.admin = dict(enumerate(places[:4], first)), dict(enumerate(places[4:], first))
        founders = ",".join(f"{id}={self.own[id]}" for id in range(first, first + 3))
        self.first = first
        program = [sys.executable, str(Path(__file__).with_name("admin_node.py"))]
        lines = {id: [str(id), str(folder / str(id)), self.admin[id], self.own[id], founders, "2"] for id in self.own}
        super().__init__({id: Child(program + line, log=folder / f"{id}.log") for id, line in lines.items()})

    def at(self, id, *arguments):
        self.check()
        return asyncio.run(pyraft(*arguments, "--admin", self.admin[id]))

    def until(self, condition):
        blocking_until(condition, every=0.1, explain=lambda: self.at(self.first, "status"))

    def until_all_answer(self, count):
        def answer():
            status = self.at(self.first, "status", "--json").json
            ports = [node["admin"] for node in status.get("nodes", ()) if node["admin"]]
            return len(ports) == count and len(status["groups"]) == 2 and not status["problems"]

        self.until(answer)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes")) as nodes:
        for id in (1, 2, 3):
            nodes.start(id)
        nodes.until_all_answer(3)
        yield nodes


@pytest.mark.skipif(find_chromium() is None, reason="there is no Chromium on PATH to open the dashboard in")
def test_the_dashboard_shows_the_selected_group_and_removes_a_member_from_that_group_only(nodes, tmp_path):
    def until_shown(selector, text):
        nodes.until(lambda: page.run(f"document.querySelector({selector!r})?.textContent") == text)

    with Browser(find_chromium(), tmp_path) as page:
        page.call("Page.navigate", url=f"http://{nodes.admin[1]}/?group=g1")
        until_shown("#members-title", "Members of group g1")
        until_shown("#health", "All 3 members answer")
        until_shown("#groups", "2")
        page.click("tr[data-id='3'] .remove")
        page.click("#confirm-go")
        until_shown("#health", "All 2 members answer")
        groups = nodes.at(1, "status", "--json").json["groups"]
        assert [group["voters"] for group in groups] == [[1, 2, 3], [1, 2]]
        page.run("document.querySelector('#group').focus()")
        page.type("g0")
        page.press("Enter")
        until_shown("#members-title", "Members of group g0")
        assert page.complaints == []


@pytest.mark.skipif(find_chromium() is None, reason="there is no Chromium on PATH to open the dashboard in")
def test_the_dashboard_shows_and_changes_members_whose_ids_javascript_would_round(tmp_path):
    first, second, third = range(2**63 - 5, 2**63 - 2)

    def until_shown(selector, text):
        nodes.until(lambda: page.run(f"document.querySelector({selector!r})?.textContent") == text)

    def confirm(id, button, outcome):
        nodes.until(lambda: page.run(f"document.querySelector('tr[data-id=\"{id}\"] {button}').hidden") is False)
        page.click(f"tr[data-id='{id}'] {button}")
        page.click("#confirm-go")
        until_shown("#notice", f"Node {id} {outcome}.")

    with Nodes(tmp_path, first) as nodes, Browser(find_chromium(), tmp_path / "profile") as page:
        for id in (first, second, third):
            nodes.start(id)
        nodes.until_all_answer(3)
        assert nodes.at(first, "transfer", first, "--group=g0").code == 0
        page.call("Page.navigate", url=f"http://{nodes.admin[first]}/?group=g0")
        until_shown("#leader", f"Node {first}")
        until_shown("#by", f"seen by node {first}")
        confirm(second, ".lead", "leads")
        until_shown("#leader", f"Node {second}")
        confirm(third, ".vote", "is a learner")
        until_shown(f"tr[data-id='{third}'] .role", "Learner")
        confirm(third, ".remove", "is removed")
        group = nodes.at(first, "status", "--json").json["groups"][0]
        assert (group["leader"], group["voters"], group["removed"]) == (second, [first, second], [third])
        assert page.complaints == []


def test_status_reports_a_hung_or_dead_node_and_add_replaces_it(nodes, monkeypatch):
    nodes.pause(3)
    with monkeypatch.context() as patch:
        patch.setattr(client, "_LEARNED_SECONDS", 2)
        assert nodes.at(1, "status", "--json").json["nodes"][2]["state"] in ("silent", "down")
    nodes.kill(3)
    nodes.until(lambda: "node 3 is down" in nodes.at(2, "status").out)
    nodes.start(4)
    nodes.until(lambda: nodes.at(1, "add", f"4={nodes.own[4]}", "--replace=3", "--all").code == 0)
    nodes.until_all_answer(3)
    assert nodes.at(1, "drain", 2).code == 0
    assert [group["voters"] for group in nodes.at(4, "status", "--json").json["groups"]] == [[1, 2, 4]] * 2

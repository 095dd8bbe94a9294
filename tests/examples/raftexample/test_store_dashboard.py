"""The dashboard in a real browser: five nodes, of which one is dead and one a learner. Skipped without Chromium."""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path

import pytest
from chromium import SHIFT, Browser
from store_cluster import StoreCluster
from token_files import replace_tokens
from waiting import blocking_until

from examples.raftexample.client import Client
from examples.raftexample.cluster import Cluster
from pyraft.admin import write_secret
from rafttest.cli.view import find_chromium

CHROMIUM = find_chromium()

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium on PATH to open the dashboard in"),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreCluster]:
    """Nodes 1 to 4 found it, 5 is a learner, 4 is dead."""
    with StoreCluster(tmp_path_factory.mktemp("store"), 4) as cluster:
        cluster.leader()
        url = cluster.join(5)

        async def prepare() -> None:
            async with Client(cluster.urls()) as client:
                await client.change_members(1, learners={5: url})
                for number in range(20):
                    await client.put(1, f"key-{number}", b"value")

        cluster.run(prepare())
        cluster.stop(4)
        yield cluster


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with Browser(CHROMIUM or "", tmp_path_factory.mktemp("profile")) as browser:
        yield browser


@pytest.fixture(scope="module")
def page(cluster: StoreCluster, browser: Browser) -> Browser:
    browser.call("Page.navigate", url=f"{cluster.url(1)}/-/dashboard")
    return browser


def until(page: Browser, script: str, expected: object) -> None:
    """Wait until an expression has a value on the page."""
    blocking_until(lambda: page.run(script) == expected, every=0.05, explain=lambda: repr(page.run(script)))


def text(selector: str) -> str:
    return f"document.querySelector({selector!r})?.textContent"


def row(id: int, part: str) -> str:
    return text(f"tr[data-id='{id}'] {part}")


def test_dashboard_shows_the_role_and_lag_of_members(page: Browser, cluster: StoreCluster) -> None:
    cluster.lead(2)
    until(page, text("#leader"), "Node 2")
    until(page, text("#health"), "Node 4 does not answer. One more loss would stop the cluster")
    roles = "[...document.querySelectorAll('#members .role')].map((one) => one.textContent)"
    until(page, roles, ["Follower", "Leader", "Follower", "No answer", "Learner"])
    for id in (1, 3, 5):
        until(page, row(id, ".lag"), "up to date")
    assert page.run(row(4, ".term")) == "\N{EN DASH}"


def test_dashboard_counts_the_leases_if_there_are_any(page: Browser, cluster: StoreCluster) -> None:
    async def ask(call, *arguments):
        async with Cluster(list(cluster.urls().values())) as store:
            return await call(store, *arguments)

    ending = f"{text('#size')}.split('MiB').pop()"
    ids = []
    for shown in (", 1 lease", ", 2 leases"):
        ids.append(cluster.run(ask(Cluster.grant, 600)))
        until(page, ending, shown)
    for id in ids:
        cluster.run(ask(Cluster.revoke, id))
    until(page, ending, "")


def test_store_card_shows_the_revision(page: Browser) -> None:
    revision = page.run("fetch('/-/status').then((answer) => answer.json()).then((status) => status.revision)")
    assert revision >= 20
    until(page, text("#revision"), f"revision {revision}")


def test_dashboard_offers_each_member_only_the_buttons_that_its_role_and_state_allow(
    page: Browser, cluster: StoreCluster
) -> None:
    cluster.lead(2)
    until(page, text("#leader"), "Node 2")
    shown = "[...document.querySelectorAll(`tr[data-id='%d'] button:not([hidden])`)].map((one) => one.textContent)"
    until(page, shown % 2, ["Remove"])
    until(page, shown % 3, ["Make leader", "Make learner", "Remove"])
    until(page, shown % 4, ["Remove"])
    until(page, shown % 5, ["Make voter", "Remove"])


def test_plots_show_the_load_and_arrow_keys_select_samples(page: Browser, cluster: StoreCluster) -> None:
    async def load() -> None:
        async with Client(cluster.urls()) as client:
            for number in range(30):
                await client.put(1, f"key-{number}", b"value")

    deadline = time.monotonic() + 20
    while not page.run(
        "document.querySelectorAll('#rate path').length === 2 && state.samples.some((one) => one.writes)"
    ):
        assert time.monotonic() < deadline
        cluster.run(load())
    page.run("document.querySelector('#rate').focus()")
    page.press("ArrowLeft")
    until(page, f"{text('#rate-said')}.includes(' s ago: ')", True)
    page.press("ArrowRight", SHIFT)
    page.run("document.querySelector('#rate').blur()")
    until(page, f"{text('#time-said')}.startsWith('Now: ')", True)


def test_leadership_can_be_transferred_by_keyboard_after_confirmation(page: Browser, cluster: StoreCluster) -> None:
    cluster.lead(2)
    until(page, text("#leader"), "Node 2")
    page.run("document.querySelector(`tr[data-id='3'] .lead`).focus()")
    page.press("Enter")
    until(page, text("dialog[open] h2"), "Let node 3 lead?")
    assert page.run("document.activeElement.textContent") == "Cancel", "what does no harm comes first"
    page.press("Tab")
    page.press("Enter")
    until(page, text("#notice"), "Node 3 leads.")


def test_dashboard_can_promote_a_learner_and_remove_a_dead_node(page: Browser, cluster: StoreCluster) -> None:
    until(page, "document.querySelectorAll('#members tr').length", 5)
    # After the previous test's transfer, the button can still be hidden, or move between a look and a click.
    button = "document.querySelector(`tr[data-id='5'] .vote:not([hidden])`)"
    until(page, f"{button}?.click(), document.querySelector('#confirm').open", True)
    page.click("#confirm-go")
    until(page, row(5, ".role"), "Follower")
    page.click("tr[data-id='4'] .remove")
    page.click("#confirm [value=cancel]")
    page.click("tr[data-id='4'] .remove")
    page.click("#confirm-go")
    until(page, text("#health"), "All 4 members answer")
    assert cluster.nodes[1].group.members.voters == {1, 2, 3, 5}


def add(page: Browser, id: int, url: str, *, learner: bool = False) -> None:
    page.click("#add-open")
    if learner:
        page.click("#add-learner")
    page.run("document.querySelector('#add-id').focus()")
    page.type(str(id))
    page.run("document.querySelector('#add-url').focus()")
    page.type(url)
    page.press("Enter")


def test_refused_membership_change_shows_a_notice(page: Browser) -> None:
    add(page, 4, "http://127.0.0.1:9")
    until(page, f"{text('#notice')}.startsWith('Not done: ')", True)


def test_adding_a_voter_as_a_learner_is_refused(page: Browser, cluster: StoreCluster) -> None:
    add(page, 2, str(page.run("state.overview.members[1].url")), learner=True)
    until(page, f"/^Not done: node 2 is a voter.*Make learner/.test({text('#notice')})", True)
    assert 2 in cluster.nodes[1].group.members.voters


def test_plots_draw_a_single_busy_second_and_no_label_over_another(page: Browser) -> None:
    dots, boxes = page.run(
        """(() => {
            const { samples, events } = state, idle = { writes: 0, reads: 0, readsHalf: null, readsMost: null };
            const time = (at, seconds) => ({ ...idle, at, writesHalf: seconds, writesMost: seconds && 2 * seconds });
            state.samples = [time(58, null), time(59, 0.002), time(60, null)];
            state.events = [1, 2, 3, 40, 55, 56, 57, 58, 59, 60].map((at) => ({ at, text: `node ${at} leads` }));
            drawPlots();
            Object.assign(state, { samples, events });
            const box = (one) => ({ ...one.getBoundingClientRect().toJSON(), text: one.textContent });
            return [$("time").querySelectorAll("circle").length, [...$("time").querySelectorAll(".label")].map(box)];
        })()"""
    )
    assert dots == 2
    assert {"node 60 leads", "node 1 leads"} <= {box["text"] for box in boxes}
    for one, other in permutations(boxes, 2):
        is_apart = (
            one["right"] <= other["left"],
            other["right"] <= one["left"],
            abs(one["y"] - other["y"]) >= one["height"],
        )
        assert any(is_apart), (one, other)


def test_leader_without_enough_answering_voters_is_not_said_to_bear_one_more_loss(page: Browser) -> None:
    # The page can see this only until the leader notices it too.
    members = "state.overview.members.map((one) => one.id < 3 ? one : { ...one, node: null })"
    said = page.run(f"drawHealth({{ members: {members} }}, state.overview.members[0]); {text('#health')}")
    assert said == "Nodes 3, 5 do not answer. Only 2 of 4 voters answer, and 3 are needed"


def test_member_row_shows_the_software_version_only_if_members_run_different_versions(page: Browser) -> None:
    until(page, "Boolean(state.overview)", True)
    place = row(1, ".url")
    assert "version" not in str(page.run(place))
    # Imitate a rolling upgrade, in which node 1 already runs a newer version.
    newer = "one.id === 1 ? { ...one, node: { ...one.node, version: '9.9' } } : one"
    draw = f"drawMembers({{ members: state.overview.members.map((one) => {newer}) }}, leaderOf(state.overview))"
    assert str(page.run(f"{draw}; {place}")).endswith(", version 9.9")


def test_theme_follows_the_system_until_the_user_selects_a_theme(page: Browser) -> None:
    back = "getComputedStyle(document.body).backgroundColor"
    light = page.run(back)
    page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark"}])
    dark = page.run(back)
    assert light != dark
    page.click("#theme")
    assert (page.run(text("#theme")), page.run(back)) == ("Light", light)
    page.click("#theme")
    assert (page.run(text("#theme")), page.run(back)) == ("Dark", dark)


def test_page_contacts_only_its_node_and_causes_no_browser_errors(page: Browser, cluster: StoreCluster) -> None:
    until(page, text("#by"), "seen by node 1")
    # The browser is shared, so its recorded requests and errors include those of the earlier tests in this file.
    assert [one for one in page.complaints if "409 (Conflict)" not in one] == []
    assert {url.split("/")[2] for url in page.requests if url.startswith("http")} == {cluster.url(1)[7:]}


def test_removed_node_shows_a_warning_and_links_to_another_member(tmp_path: Path, browser: Browser) -> None:
    page = browser
    with StoreCluster(tmp_path, 2) as cluster:
        cluster.lead(2)
        page.call("Page.navigate", url=f"{cluster.url(1)}/-/dashboard")
        until(page, text("#health"), "All 2 members answer")
        page.click("tr[data-id='1'] .remove")
        page.click("#confirm-go")
        until(page, text("#health"), "This node was removed from the cluster. What is below may be old")
        assert page.run("document.querySelector('#others a').href") == f"{cluster.url(2)}/-/dashboard"


def test_page_hides_actions_without_quorum_and_is_marked_stale_when_its_node_is_down(
    tmp_path: Path, browser: Browser
) -> None:
    page = browser
    shown = "document.querySelectorAll('main button:not([hidden])').length"
    with StoreCluster(tmp_path, 2) as cluster:
        cluster.leader()
        page.call("Page.navigate", url=f"{cluster.url(1)}/-/dashboard")
        until(page, text("#health"), "All 2 members answer")
        assert page.run(f"{shown} > 0")
        other = cluster.url(2)
        cluster.stop(2)
        until(page, text("#health"), "No quorum: 1 of 2 voters answer, and 2 are needed")
        assert page.run(shown) == 0
        cluster.stop(1)
        until(page, text("#health"), "This node does not answer. What is below is old")
        assert page.run("document.body.className") == "old"
        assert page.run("document.querySelector('#others a').href") == f"{other}/-/dashboard"


def sign_in(page: Browser, token: str) -> None:
    if not page.run("document.querySelector('#token').open"):
        page.click("#token-open")
    page.type(token)
    page.press("Enter")


def test_dashboard_asks_for_a_token_refuses_any_unknown_one_and_signs_out(tmp_path: Path, browser: Browser) -> None:
    token = "0123456789abcdef\N{EURO SIGN}"
    write_secret(tmp_path / "tokens", f"me read {token}\n".encode())
    with StoreCluster(tmp_path, 1, f"--tokens-file={tmp_path}/tokens") as cluster:
        page = browser
        page.call("Page.navigate", url=f"{cluster.url(1)}/-/dashboard")
        for wrong in ("0123456789abcdeX", f"\u201c{token}\u201d\u200b\x01"):
            until(page, text("dialog[open] h2"), "This cluster asks for a token")
            sign_in(page, wrong)
            page.call("Page.reload")
            until(page, text("#health"), "The token is not known here")
        sign_in(page, token)
        until(page, text("#health"), "Its only member answers")
        page.click("#members .remove")
        page.click("#confirm-go")
        until(page, text("#notice"), "Not done: me has the role read; this needs admin")
        page.call("Page.reload")
        until(page, text("#health"), "Its only member answers")
        page.click("#token-open")
        page.run("document.querySelector('#sign-out').click()")
        until(page, text("#health"), "A token is needed")
        assert page.run("document.querySelectorAll('#members tr').length") == 0


def test_token_that_members_refuse_is_shown_as_such_and_only_to_its_holder(tmp_path: Path, browser: Browser) -> None:
    page, common, new = browser, "c" * 16, "n" * 16
    for id in (1, 2, 3):
        write_secret(tmp_path / f"tokens-{id}", (f"all admin {common}\n" + f"new admin {new}\n" * (id == 1)).encode())
    with StoreCluster(tmp_path, 3, f"--tokens-file={tmp_path}/tokens-{{id}}") as cluster:
        cluster.lead(2)
        page.call("Page.navigate", url=f"{cluster.url(1)}/-/dashboard")
        until(page, text("#health"), "A token is needed")
        sign_in(page, new)
        until(page, text("#health"), "Nodes 2, 3 do not accept your token, so figures are missing")
        assert (page.run(text("#leader")), page.run(row(3, ".role"))) == ("Node 2", "Refuses your token")
        assert page.run("document.querySelectorAll(`tr[data-id='3'] button:not([hidden])`).length") == 0
        refusals = page.run(
            f"""Promise.all({[new, common]}.map(async (token) => {{
                const headers = {{ Authorization: `Bearer ${{token}}` }};
                const answer = await fetch("/-/overview?all=true", {{ headers }});
                return (await answer.json()).members.filter((one) => one.node?.refuses_token).length;
            }}))"""
        )
        assert refusals == [2, 0]

        replace_tokens(tmp_path / "tokens-1", f"all admin {common}\n")
        until(page, text("#health"), "The token is not known here")
        assert page.run("getComputedStyle(document.querySelector('main')).opacity") == "0.45"
        assert "leads" not in str(page.run("document.title"))

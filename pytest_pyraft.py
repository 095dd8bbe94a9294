"""The pytest plugin of pyraft: the fixture `raft_cluster`.

pytest loads it in every project that has pyraft installed. So it is a module of its own, and imports nothing of pyraft
until a test asks for the fixture.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from rafttest.service import Cluster


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: Any) -> None:
    """Spare the library pytest's rewriting of asserts, which it does to all packages that come with a plugin."""
    marked = getattr(getattr(early_config.pluginmanager, "rewrite_hook", None), "_must_rewrite", None)
    if isinstance(marked, set):
        marked -= {"pyraft", "raftpb", "rafttest"}


def pytest_configure(config: Any) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers", "raft_cluster(seed=0, seconds=3600): the seed and the limit of virtual time for the fixture"
    )


@pytest.fixture
def raft_cluster() -> Callable[..., Awaitable[Cluster]]:
    """Start nodes of a pyraft.service.Service under virtual time.

    In an `async def` test: nodes = await raft_cluster(app, size=3)
    """
    try:
        from rafttest.service import start_cluster
    except ModuleNotFoundError as error:
        from pyraft.command import what_is_missing

        pytest.fail(f"the fixture raft_cluster {what_is_missing(error)}", pytrace=False)
    return start_cluster


@pytest.hookimpl(hookwrapper=True)
def pytest_pyfunc_call(pyfuncitem: Any) -> Any:
    """Run an `async def` test that uses the fixture on the virtual loop, also if another plugin runs such tests."""
    original = getattr(pyfuncitem, "obj", None)
    if "raft_cluster" not in getattr(pyfuncitem, "funcargs", ()) or not _is_ours(pyfuncitem.funcargs["raft_cluster"]):
        yield
        return
    test = inspect.unwrap(pyfuncitem.obj, stop=inspect.iscoroutinefunction)
    marker = pyfuncitem.get_closest_marker("raft_cluster")

    def run_test(**arguments: object) -> None:
        __tracebackhide__ = True
        from rafttest.service import run

        run(test(**arguments), **(marker.kwargs if marker else {}))

    if inspect.iscoroutinefunction(test):
        pyfuncitem.obj = run_test
    yield
    pyfuncitem.obj = original


def _is_ours(fixture: object) -> bool:
    """A project may have its own fixture of that name."""
    return getattr(fixture, "__module__", "").startswith("rafttest.service")

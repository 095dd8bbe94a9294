"""Raising the limit on open files. The system's limits are imitated, since a lowered hard limit cannot be restored."""

import pytest

from pyraft.host.support import raise_open_files_limit

resource = pytest.importorskip("resource")

UNLIMITED = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("soft", "hard", "raised"),
    [
        (256, 512, 512),
        (256, 1024, 1024),
        (256, 4096, 1024),
        (256, UNLIMITED, 1024),
        (2048, 4096, 2048),
        (UNLIMITED, UNLIMITED, UNLIMITED),
    ],
)
def test_the_soft_limit_rises_as_far_as_the_hard_limit_allows(monkeypatch, soft, hard, raised):
    limits = [soft, hard]

    def set_limits(_, wanted):
        if hard != UNLIMITED and wanted[0] > hard:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    raise_open_files_limit(1024)
    assert limits == [raised, hard]

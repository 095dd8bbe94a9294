"""Lets virtual nodes of a service keep the file `last-stop`, and reads their reports of a changed state."""

import logging


def give_directories(monkeypatch, root):
    """Give the virtual nodes 1 to 3, which have no real disk, a directory for that file."""
    for id in "123":
        (root / id).mkdir()
    monkeypatch.setattr("pyraft.service.server.node.directory_of", lambda host: root / str(host.node))


def reports_in(caplog) -> list[str]:
    """List the reports so far, each by the fields that it names."""
    said = [one.getMessage() for one in caplog.records if one.levelno == logging.ERROR]
    return [one.split(", compared")[0].split("changed ")[1] for one in said if one.startswith("this start has")]

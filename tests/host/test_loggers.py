"""Every logger of the host and the service lies below a known name, and escapes control characters."""

import importlib
import pkgutil
from contextlib import suppress

import pytest


def loggers_in(package):
    """Yield the logger of each module of `package`, also of those that are imported only on first use."""
    for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        with suppress(ModuleNotFoundError):  # an extra that is not installed
            if logger := getattr(importlib.import_module(found.name), "logger", None):
                yield logger


@pytest.mark.slow
@pytest.mark.parametrize("package", ["disk", "net", "host", "service"])
def test_each_logger_lies_below_that_of_its_layer_and_escapes_control_characters(package, caplog):
    parent = "pyraft.service" if package == "service" else "pyraft.host"
    loggers = list(loggers_in(f"pyraft.{package}"))
    assert loggers
    for logger in loggers:
        logger.error("from %s", "a\n\x1b[2Jpeer")
        assert f"{logger.name}.".startswith(f"{parent}.")
        assert caplog.messages[-1] == r"from a\n\x1b[2Jpeer", logger.name

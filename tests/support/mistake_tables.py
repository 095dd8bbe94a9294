"""Helpers for the tables of mistakes that the simulators must find. A mistake is a patch, which `with` plants."""

import re
from copy import copy
from dataclasses import is_dataclass, replace
from unittest.mock import patch

import pytest


def nothing(*_, **__):
    pass


def altered(value, when=lambda _: True, **fields):
    """Return a copy with other `fields` if `when(value)` holds. A field may be a function of the old value."""
    if value is None or not when(value):
        return value
    fields = {name: new(value) if callable(new) else new for name, new in fields.items()}
    if is_dataclass(value):
        return replace(value, **fields)
    other = copy(value)
    for name, new in fields.items():
        setattr(other, name, new)
    return other


def instead_of(owner, name):
    """Turn a function into a mistake that replaces a method. Its arguments begin with the object and its method."""
    real = getattr(owner, name)
    return lambda wrong: patch.object(owner, name, lambda self, *a, **k: wrong(self, real.__get__(self), *a, **k))


def finds(text, mistake, **options):
    """Return a row of a table: the pattern of a violation, its cause, and what the run needs to meet it."""
    return pytest.param(text, mistake, options, id="-".join(re.findall(r"\w\w+", text)))


def assert_found(text, run_seed):
    """Assert that one of a few seeds fails with `text`. Any change of the library changes what a seed meets."""
    others = []
    for seed in range(1, 7):
        violation = run_seed(seed).violation
        if violation is not None and re.match(text, f"{violation.invariant}: {violation.detail}"):
            return
        others.append(violation)
    pytest.fail(f"the seeds end with {others}")

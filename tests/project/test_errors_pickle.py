"""Every exception of the packages keeps its class, message and attributes when it is pickled or copied."""

from __future__ import annotations

import copy
import importlib
import inspect
import pickle
import pkgutil
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import pytest

from pyraft.core.errors import DropReason, ReadDropReason
from pyraft.net.refusal import Refusal
from raftpb import Message, MessageType
from raftpb.errors import InvalidReason

SAMPLES = {
    "str": "text",
    "int": 3,
    "float": 1.5,
    "RefusalCode": "version",
    "bool": True,
    "list[bytes]": [b"reply"],
    "tuple[str, ...]": ("name",),
    "HTTPStatus": HTTPStatus.CONFLICT,
    "Path": Path("somewhere"),
    "BaseException": OSError("cause"),
    "BaseException | None": OSError("cause"),
    "Exception": ValueError("cause"),
    "Message": Message(MessageType.MsgHup),
    **{kind.__name__: next(iter(kind)) for kind in (DropReason, ReadDropReason, InvalidReason, Refusal)},
}


def errors():
    for package in map(importlib.import_module, ("raftpb", "pyraft", "rafttest")):
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if found.name.endswith("__main__") or found.name.startswith("pyraft.examples"):
                continue
            with suppress(ModuleNotFoundError):  # an extra
                module = importlib.import_module(found.name)
                for kind in vars(module).values():
                    if isinstance(kind, type) and issubclass(kind, BaseException) and inspect.getmodule(kind) is module:
                        yield kind


def sample(kind):
    if not inspect.isfunction(kind.__init__):
        return kind("text")
    _, *parameters = inspect.signature(kind.__init__).parameters.values()
    if parameters and parameters[0].kind is inspect.Parameter.VAR_POSITIONAL:
        return kind("text")
    return kind(**{one.name: SAMPLES[getattr(one.annotation, "__name__", one.annotation)] for one in parameters})


def described(error):
    return type(error), str(error), repr(error), repr(vars(error))


@pytest.mark.parametrize("duplicate", [lambda error: pickle.loads(pickle.dumps(error)), copy.copy, copy.deepcopy])
def test_every_exception_keeps_its_class_message_and_attributes_when_pickled_or_copied(duplicate):
    samples = [sample(kind) for kind in errors()]
    assert len(samples) > 60
    assert [described(duplicate(error)) for error in samples] == [described(error) for error in samples]

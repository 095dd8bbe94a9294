"""Warn about a second import of pyraft in one process. Compiled modules run only once, and keep the first classes."""

import warnings
from types import ModuleType


def warn_if_imported_again(compiled_module: ModuleType, interpreted_class: type) -> None:
    """Warn if `compiled_module`, which imports `interpreted_class`, holds an earlier class of that name."""
    if getattr(compiled_module, interpreted_class.__name__) is not interpreted_class:
        warnings.warn(
            "pyraft was imported twice in this process, and its compiled modules accept only the classes of the first "
            "import. The usual cause is `pytest --cov=package.module`, which removes pyraft from sys.modules; give "
            "--cov a top-level package or a folder instead",
            RuntimeWarning,
            stacklevel=3,
        )

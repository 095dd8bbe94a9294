"""LoadError: the error that says why the user's class could not be loaded."""

from __future__ import annotations

from pyraft.user_input import printable
from pyraft.util.command import EXTRAS, what_is_missing


class LoadError(ValueError):
    """The class that a command line names as `module:name` cannot be loaded. This is not a violation."""

    reason = ""
    """The cause alone, without the advice about the command line."""

    @staticmethod
    def of(target: str, kind: str, error: Exception) -> LoadError:
        """Explain the `error` that loading `target` has raised. `kind` is the expected class, such as "a Program"."""
        reason = str(error)
        problem = f"expected module:name of {kind}, got {target}"
        if isinstance(error, ModuleNotFoundError):
            if not f"{target.partition(':')[0]}.".startswith(f"{error.name}."):
                problem = f"cannot load {target}"
            # pyraft's own modules name their extra already.
            if (error.name or "").partition(".")[0] in EXTRAS and "pip install" not in reason:
                reason = f"it {what_is_missing(error)}"
        found = LoadError(printable(f"{problem}: {reason}"))
        found.reason = printable(reason)
        return found

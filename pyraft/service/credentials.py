"""What a node or a worker proves itself with, from PYRAFT_* variables: the secret, a credential, or certificates."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from typing import Final, TypeVar

from pyraft.host import Credential, Secret, TlsFiles
from pyraft.service.errors import SettingsError
from pyraft.user_input import typed_path, typed_text

T = TypeVar("T")
K = TypeVar("K", Secret, Credential)

_PREFIX: Final = "PYRAFT_"
_TLS: Final = ("TLS_CERTIFICATE", "TLS_KEY", "TLS_AUTHORITY")

VARIABLES: Final = ("SECRET", "SECRET_FILE", "CREDENTIAL", "CREDENTIAL_FILE", *_TLS)
"""The variables that are read here, without their prefix."""


def secret_from_env(environ: Mapping[str, str] | None = None) -> Secret | None:
    """Return the secret in PYRAFT_SECRET or PYRAFT_SECRET_FILE; None if neither is set. Raises SettingsError."""
    return _text_or_file(Secret, "SECRET", _variables(environ))


def tls_from_env(environ: Mapping[str, str] | None = None) -> TlsFiles | None:
    """Return the certificates that PYRAFT_TLS_* name; None if they name none. Raises SettingsError."""
    given = _variables(environ)
    missing = [_PREFIX + name for name in _TLS if not given.get(name)]
    if len(missing) == len(_TLS):
        return None
    if missing:
        raise SettingsError(f"TLS also needs {' and '.join(missing)}")
    return TlsFiles(*(_read(name, given[name], typed_path) for name in _TLS))


def client_tls_from_env(environ: Mapping[str, str] | None = None) -> TlsFiles | None:
    """Return what a client shows: PYRAFT_CREDENTIAL or PYRAFT_CREDENTIAL_FILE, or else a client's certificate from the
    secret, or else PYRAFT_TLS_*; None without any. Raises SettingsError.
    """
    if (credential := _text_or_file(Credential, "CREDENTIAL", _variables(environ))) is not None:
        return credential
    secret = secret_from_env(environ)
    return tls_from_env(environ) if secret is None else secret.for_client()


def _text_or_file(kind: type[K], name: str, given: Mapping[str, str]) -> K | None:
    """An empty variable is an error: a template whose value is missing must not give an open cluster."""
    names = [one for one in (name, f"{name}_FILE") if one in given]
    if not names:
        return None
    if len(names) > 1:
        raise SettingsError(f"{_PREFIX}{name} and {_PREFIX}{name}_FILE are both set; unset one")
    (used,) = names
    if not given[used]:
        raise SettingsError(f"{_PREFIX}{used} is set, but empty; `pyraft {name.lower()}` prints a {name.lower()}")
    if other := next((one for one in _TLS if given.get(one)), None):
        raise SettingsError(f"{_PREFIX}{used} and {_PREFIX}{other} are both set; use the {name.lower()} or the files")
    return _read(used, given[used], kind if used == name else lambda path: kind.from_file(typed_path(path)))


def _variables(environ: Mapping[str, str] | None) -> dict[str, str]:
    """Return those of VARIABLES that are set; a blank one as empty."""
    environ = os.environ if environ is None else environ
    texts = {name: environ[_PREFIX + name] for name in VARIABLES if _PREFIX + name in environ}
    return {name: text if typed_text(text) else "" for name, text in texts.items()}


def _read(name: str, text: str, read: Callable[[str], T]) -> T:
    try:
        return read(text)
    except (ValueError, OSError, ModuleNotFoundError) as error:
        raise SettingsError(f"{_PREFIX}{name}: {error}") from None

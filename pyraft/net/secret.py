"""`Secret` and `Credential` provide TLS without certificate files, for nodes and for clients.

holder            names in its certificate    may be a server
a node            node-ID, pyraft             yes
an admin command  admin                       no
a client          client                      no
"""

from __future__ import annotations

import importlib
import os
import re
import secrets
import ssl
from collections.abc import Callable, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Any, ClassVar, Final, Self

from pyraft.disk.identity import MAX_ID
from pyraft.net.pem_files import load_pem, split_pem
from pyraft.net.tls import TlsFiles
from pyraft.user_input import StrPath, as_path, escaped_logger, printable, typed_list, typed_path, typed_text
from pyraft.util.arguments import check_id
from pyraft.util.command import what_is_missing
from pyraft.util.secret_files import read_secret

logger = escaped_logger("pyraft.host")

_Pem = tuple[bytes, bytes, bytes]

_NO_FILE: Final = "<in memory; see TlsFiles.pem>"
_WAY_OUT: Final = "make one with `pyraft secret`"
_MAX_SECRETS: Final = 8


class _InMemory(TlsFiles):
    """Base class for certificates that are held in memory and read with `pem`. `repr` never shows them."""

    __setattr__ = object.__setattr__  # TlsFiles is frozen, but these objects reload from a file

    def __init__(self) -> None:
        super().__init__(_NO_FILE, _NO_FILE, _NO_FILE)

    def _load(self, context: ssl.SSLContext) -> None:
        load_pem(context, *self.pem())

    def _made_of(self) -> tuple[Callable[..., Any], tuple[object, ...]]:
        """Return the callable and arguments that recreate this object."""
        raise NotImplementedError

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[object, ...]]:
        return self._made_of()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _InMemory) and self._made_of() == other._made_of()

    def __hash__(self) -> int:
        return hash(self._made_of())

    def __repr__(self) -> str:
        return f"<{type(self).__name__}{''.join(f' from {path}' for path in self.paths)}>"


class _OfText(_InMemory):
    """Base class for certificates that are derived from a text, which may come from a file."""

    _KIND: ClassVar[str]

    def __init__(self, text: str) -> None:
        if not isinstance(text, str):
            raise TypeError(f"expected a str, got {type(text).__name__}; for a file, use from_file")
        super().__init__()
        self._text = text
        self._path: Path | None = None

    @classmethod
    def from_file(cls, path: StrPath) -> Self:
        """Read the text from a file. New connections pick up changes to the file. Raises ValueError or OSError."""
        path = as_path(path)
        if re.search("[0-9a-fA-F]{60}|-----BEGIN", str(path)) and not os.path.exists(path):  # an OSError would leak it
            raise ValueError(f"there is no such file; was the {cls._KIND} itself given in place of a path?")
        text = read_secret(path)
        try:
            made = cls(text)
        except ValueError as error:
            raise ValueError(printable(f"{path}: {error}")) from None
        made._path = path.absolute() if path.is_file() else None  # a pipe can be read only once
        return made

    @classmethod
    def from_env(cls, environ: Mapping[str, str] | None = None) -> Self | None:
        """Read PYRAFT_SECRET or PYRAFT_SECRET_FILE; for a credential, PYRAFT_CREDENTIAL or PYRAFT_CREDENTIAL_FILE.

        Returns None if neither is set. Raises ValueError if the value is invalid or empty, so that a template with a
        missing value does not leave the cluster unprotected.
        """
        environ = os.environ if environ is None else environ
        plain = f"PYRAFT_{cls._KIND.upper()}"
        names = [name for name in (plain, f"{plain}_FILE") if name in environ]
        if not names:
            return None
        if len(names) > 1:
            raise ValueError(f"{' and '.join(names)} are both set; unset one")
        name, text = names[0], environ[names[0]]
        if not typed_text(text):
            raise ValueError(f"{name} is set, but empty; `pyraft {cls._KIND}` prints a {cls._KIND}")
        try:
            return cls(text) if name == plain else cls.from_file(typed_path(text))
        except (ValueError, OSError) as error:
            raise ValueError(f"{name}: {error}") from None

    @property
    def paths(self) -> tuple[Path, ...]:
        """The file to watch for changes; empty unless the text was read from a regular file."""
        return () if self._path is None else (self._path,)

    def _refresh(self) -> None:
        """Reload the file if it has changed. Raises ValueError or OSError."""
        if self._path is not None and read_secret(self._path) != self._text:
            self._take(self.from_file(self._path))

    def _take(self, newer: Self) -> None:
        vars(self).update(vars(newer))

    def _made_of(self) -> tuple[Callable[..., Any], tuple[object, ...]]:
        return (type(self), (self._text,)) if self._path is None else (type(self).from_file, (self._path,))


class Credential(_OfText):
    """A TLS credential that lets a client send requests, but not join or administer the cluster.

    Create it from the text that `pyraft credential` prints, and pass it as a client's `tls` argument. It needs no
    optional dependencies.

    Raises:
        ValueError: The text is not a credential.
    """

    _KIND = "credential"

    def __init__(self, text: str) -> None:
        super().__init__(text)
        try:
            self._pem = split_pem(typed_text(text), "not the output of `pyraft credential`")
        except ssl.SSLError as error:
            raise ValueError(error.strerror) from None
        try:
            self.context(is_server=False)
        except (OSError, ValueError):  # from a pipe, `ssl` reports a bad key as a failed seek
            raise ValueError("the credential is damaged; make a new one with `pyraft credential`") from None

    def pem(self) -> _Pem:
        """Return a client's certificate, its private key and the CA certificates, in PEM format."""
        self._refresh()
        return self._pem

    def context(self, is_server: bool) -> ssl.SSLContext:
        """Return an SSL context for a client.

        Raises:
            ValueError: `is_server` is true. A server cannot use a client's credential.
        """
        if is_server:
            raise ValueError("a worker's credential cannot open a port: give a node the secret")
        return super().context(is_server)


class Secret(_OfText):
    """A cluster's shared secret, from which the TLS certificates of nodes and clients are generated.

    A secret consists of 64 hexadecimal digits. Anyone who has it can act as any node, or as the administrator. To
    rotate secrets, list several in `text`, separated by commas. The first signs new certificates, and all are trusted.

    Pass this object as `HostOptions.tls` to give a node its certificate (`for_node`), or as a client's `tls` argument
    to give the client a certificate (`for_client`).

    Raises:
        ValueError: The text is empty, malformed or obviously not random.
        ModuleNotFoundError: `cryptography` is missing; the extra `admin` of `pyraft-core` installs it.
    """

    _KIND = "secret"

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._keys = _read_keys(text)
        self._issued: dict[tuple[tuple[bytes, ...], str], _Pem] = {}
        _authority(self._keys[0])

    @staticmethod
    def generate() -> str:
        """Generate a random cluster secret, and return it as a string of 64 hexadecimal digits."""
        return secrets.token_hex(32)

    def for_node(self, id: int) -> TlsFiles:
        """Return the certificates of node `id`, for all its ports."""
        check_id("id", id)
        if not 0 < id <= MAX_ID:
            raise ValueError(f"id is {id}; expected a number from 1 to 2^63 - 1")
        return _Issued(self, f"node-{int(id)}")

    def for_admin(self) -> TlsFiles:
        """Return the certificates of an administrator, for `AdminClient`."""
        return _Issued(self, "admin")

    def for_client(self) -> TlsFiles:
        """Return certificates that let a client send requests, but not join or administer the cluster."""
        return _Issued(self, "client")

    def credential(self) -> str:
        """Generate a credential with which a client can connect without knowing the cluster's secret.

        Returns:
            The text to pass to `Credential`. It contains a client certificate, its private key and the CA certificates.
        """
        self._refresh()
        return b"".join(_issue(self._keys, "client")).decode()

    def authority_pem(self) -> str:
        """Return the CA certificates in PEM format, for tools such as Prometheus. These certificates are public."""
        return self.pem()[2].decode()

    def pem(self) -> _Pem:
        """Return a client's certificate, its private key and the CA certificates, in PEM format."""
        return self._pem_of("client")

    def context(self, is_server: bool) -> ssl.SSLContext:
        """Return an SSL context for a client.

        Raises:
            ValueError: `is_server` is true. A server needs the certificates that `for_node` returns.
        """
        if is_server:
            raise ValueError(
                "a port needs the certificate of its node: give it host.options.tls or secret.for_node(id)"
            )
        return super().context(is_server)

    def _pem_of(self, name: str) -> _Pem:
        self._refresh()
        keys, issued = self._keys, self._issued
        return issued.get((keys, name)) or issued.setdefault((keys, name), _issue(keys, name))

    def _take(self, newer: Self) -> None:
        if not set(self._keys) <= set(newer._keys):
            text = "a secret was taken out of %s: new connections refuse it, but open ones stay until a restart"
            logger.warning(text, self._path)
        super()._take(newer)


class _Issued(_InMemory):
    """The certificate, key and CA certificates that `secret` issues for `name`."""

    def __init__(self, secret: Secret, name: str) -> None:
        super().__init__()
        self.secret = secret
        self._name = name

    @property
    def paths(self) -> tuple[Path, ...]:
        return self.secret.paths

    def pem(self) -> _Pem:
        return self.secret._pem_of(self._name)

    def _made_of(self) -> tuple[Callable[..., Any], tuple[object, ...]]:
        return type(self), (self.secret, self._name)

    def __repr__(self) -> str:
        return f"<{self._name} of {self.secret!r}>"


class _OfHost(_Issued):
    """The node certificate that `HostOptions` derives from a secret. Copying the options with another id reissues
    it.
    """


def tls_of_node(tls: TlsFiles, id: int) -> TlsFiles:
    """Return the certificates of node `id` if `tls` is a secret or `HostOptions` derived it from one; else return
    `tls`.
    """
    secret = tls.secret if isinstance(tls, _OfHost) else tls
    return _OfHost(secret, f"node-{int(id)}") if isinstance(secret, Secret) else tls


def _issue(keys: tuple[bytes, ...], name: str) -> _Pem:
    authorities = [_authority(key) for key in keys]
    is_node = name.startswith("node-")
    certificate, key = authorities[0].issue([name, "pyraft"] if is_node else [name], may_serve=is_node)
    return certificate, key, b"".join(authority.certificate() for authority in authorities)


def _authority(key: bytes) -> Any:
    try:
        return importlib.import_module("pyraft.net.authority").Authority(key)
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(f"a secret {what_is_missing(error, 'admin')}", name=error.name) from None


def _read_keys(text: str) -> tuple[bytes, ...]:
    """Parse the secrets in `text`. Errors never quote it, since a mistyped secret is nearly the real one."""
    items = [word for item in typed_list(text) for word in item.lower().split()]
    if not items:
        raise ValueError(f"the secret is empty; {_WAY_OUT}")
    if "-----begin" in text.lower():
        raise ValueError("expected a secret, got PEM; a worker's credential belongs in PYRAFT_CREDENTIAL")
    for place, item in enumerate(items, 1):
        which = "the secret" if len(items) == 1 else f"secret {place} of {len(items)}"
        if not re.fullmatch("[0-9a-f]{64}", item):
            found = f"{len(item)} characters" if len(item) != 64 else "other characters"
            raise ValueError(f"{which} has {found}; expected 64 hexadecimal digits: {_WAY_OUT}")
        if _is_weak(item):
            raise ValueError(f"{which} follows a simple pattern, so it can be guessed; {_WAY_OUT}")
    if len(items) > _MAX_SECRETS:
        raise ValueError(f"expected at most {_MAX_SECRETS} secrets, got {len(items)}; a rotation needs two")
    return tuple(dict.fromkeys(map(bytes.fromhex, items)))


def _is_weak(digits: str) -> bool:
    """Return True if the secret looks guessable. Fewer than one in 10^15 random secrets does."""
    steps = {(after - before) % 256 for before, after in pairwise(bytes.fromhex(digits))}
    repeats = any(digits[period:] == digits[:-period] for period in range(1, 33))
    return repeats or len(set(digits)) < 8 or len(steps) <= 14

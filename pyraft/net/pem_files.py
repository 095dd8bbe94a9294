"""Load certificates and keys from users' files, for `ssl` and other libraries that take PEM.

Files may have any text encoding. PEM blocks may be indented, or concatenated without a newline. A certificate may also
be in DER form. A file that cannot be opened raises OSError, and one that is too large raises InputError. Any other
problem raises `ssl.SSLError` with the file name and the cause. The user is never prompted for a passphrase.

`Reloading` and `renewing_context` pick up files that are replaced while the process runs.
"""

from __future__ import annotations

import base64
import ipaddress
import logging
import os
import re
import ssl
import stat
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

from pyraft.user_input import StrPath, escaped_logger, printable
from pyraft.util import native
from pyraft.util.command import shell_word_or
from pyraft.util.secret_files import read_limited

__all__ = [
    "Reloading",
    "certificate_names",
    "client_context",
    "load_authority",
    "load_certificate",
    "load_pem",
    "names_a_node",
    "read_pem",
    "renewing_context",
    "split_pem",
    "why_not_trusted",
]

T = TypeVar("T")

logger = escaped_logger("pyraft.host")

_last_logged: Final[dict[tuple[str, ...], str]] = {}
"""The last message logged for each set of files, to avoid repeats: a node loads the same files for several contexts."""

_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----((?>(?:[^-]++|-(?!----))*))-----END \1-----")
_VALIDITY: Final = re.compile(rb"(?:\x17\x0d\d{12}|\x18\x0f\d{14})Z(?:\x18\x0f(\d{14})|\x17\x0d(\d{12}))Z")
"""Matches the validity period in a DER certificate, with two- or four-digit years (RFC 5280 §4.1.2.5).

`ssl` exposes these dates only for a peer's certificate.
"""
_DER_STARTS: Final = (b"\x30\x81", b"\x30\x82")
_NOT_TEXT: Final = bytes([0, *range(128, 256)])
"""PEM blocks are ASCII. Without these bytes, they look the same in every encoding, and no byte order mark is left."""


def client_context(authority: StrPath | None = None) -> ssl.SSLContext:
    """Return a TLS client context that checks host names and trusts the CA file `authority`, or the system CAs.

    Unlike `ssl.create_default_context`, it accepts the same certificates on every version of Python.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if authority is None:
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_default_certs()
    else:
        load_authority(context, authority)
    return context


def load_authority(context: ssl.SSLContext, authority: StrPath) -> None:
    """Make `context` trust the CA certificates in a file.

    An intermediate CA can be trusted on its own, without trusting its root or that root's other intermediates.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    with _clean_file(authority, "CERTIFICATE") as file:
        try:
            context.load_verify_locations(file)
        except ssl.SSLError as error:
            raise _refusal(authority, f"not a valid certificate: {error}", error) from None


def load_certificate(context: ssl.SSLContext, certificate: StrPath, key: StrPath) -> None:
    """Load the certificate that `context` presents to peers, and its key. Both may be in the same file."""
    with _clean_file(certificate, "CERTIFICATE") as chain_file, _clean_file(key, "PRIVATE KEY") as key_file:
        try:
            context.load_cert_chain(chain_file, key_file, password=b"")
        except ssl.SSLError as error:
            cause = f"its first certificate and the key in {os.fspath(key)} are damaged or do not match: {error}"
            raise _refusal(certificate, cause, error) from None
        _warn_if_expired(os.fspath(certificate), Path(chain_file).read_text("ascii"))


def _warn_if_expired(name: str, pem: str) -> None:
    """Log a warning if our own certificate has expired. Otherwise only the peer would notice, and it just hangs up."""
    body = next(body for label, body in _BLOCK.findall(pem) if label.endswith("CERTIFICATE"))
    if (found := _VALIDITY.search(base64.b64decode(body))) is not None:
        end = (found[1] or (b"20" if found[2] < b"50" else b"19") + found[2]).decode()
        if end < time.strftime("%Y%m%d%H%M%S", time.gmtime()) and _last_logged.get((name, "expired")) != end:
            _last_logged[name, "expired"] = end
            day = f"{end[:4]}-{end[4:6]}-{end[6:8]}"
            logger.warning("the certificate %s has expired on %s, so others refuse it: renew it", name, day)


def certificate_names(certificate: Mapping[str, Any] | None) -> set[str]:
    """Return the DNS names and IP addresses in the subjectAltName of a `getpeercert` result."""
    names = (certificate or {}).get("subjectAltName", ())
    addresses = {str(ipaddress.ip_address(name.strip())) for kind, name in names if kind == "IP Address"}
    return addresses | {name.lower() for kind, name in names if kind == "DNS"}


def names_a_node(names: set[str], node_name: str) -> bool:
    """Return True if any of `names` matches `node_name`, the pattern for node names in `TlsFiles.node_name`."""
    pattern = r"\d+".join(map(re.escape, node_name.lower().split("{id}")))
    return bool(node_name) and any(re.fullmatch(pattern, name) for name in names)


def why_not_trusted(certificate: Mapping[str, Any] | None, host: str, node_name: str) -> str:
    """Return why the server's certificate is not trusted, or "" if it was issued for `host` or for a node.

    A signature of the CA is not enough, because others, such as workers, also hold certificates from that CA.
    """
    names, host = certificate_names(certificate), host.lower().rstrip(".")
    try:
        fitting = {str(ipaddress.ip_address(host))}
    except ValueError:
        fitting = {host, f"*.{host.partition('.')[2]}"}
    if names & fitting or names_a_node(names, node_name):
        return ""
    shown_names = printable(", ".join(sorted(names))[:200]) or "no name"
    return f"expected a certificate for {host} or for a node, got one for {shown_names}"


def read_pem(path: StrPath, kind: str) -> bytes:
    """Return a file's blocks as strict PEM. At least one must be of `kind`: CERTIFICATE or PRIVATE KEY."""
    with Path(path).open("rb") as source:
        return _clean(read_limited(source), path, kind)


def split_pem(text: str, name: str) -> tuple[bytes, bytes, bytes]:
    """Return the first certificate of `text`, its key, and the other certificates. Errors begin with `name`."""
    clean = _clean(text.encode(errors="replace"), name, "PRIVATE KEY").decode()
    blocks = [f"{found[0]}\n".encode() for found in _BLOCK.finditer(clean)]
    certificates = [block for block in blocks if block.startswith(b"-----BEGIN CERTIFICATE-")]
    keys = [block for block in blocks if block.endswith(b"PRIVATE KEY-----\n")]
    if len(certificates) < 2 or len(keys) != 1:
        raise _refusal(name, "expected a certificate, one key, and the certificate of a CA; is it cut off?")
    return certificates[0], keys[0], b"".join(certificates[1:])


def load_pem(context: ssl.SSLContext, certificate: bytes, key: bytes, authority: bytes) -> None:
    """Load a certificate, its key and the trusted CAs from strict PEM in memory, without writing to disk.

    Windows needs a temporary file. If `cryptography` is installed, the key in it is encrypted with a one-time password.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=authority.decode("latin-1"))
    key, password = _encrypted(key) if sys.platform == "win32" else (key, b"")
    with _unnamed_file(certificate) as chain_file, _unnamed_file(key) as key_file:
        context.load_cert_chain(chain_file, key_file, password=password)


def _encrypted(key: bytes) -> tuple[bytes, bytes]:
    """Return `key` encrypted, and its password; or `key` as it is, if that cannot be done."""
    try:
        serialization = import_module("cryptography.hazmat.primitives.serialization")
        loaded = serialization.load_pem_private_key(key, None)
    except (ModuleNotFoundError, TypeError, ValueError):  # A `Credential` needs no extra; `ssl` refuses a damaged key.
        return key, b""
    password = os.urandom(32).hex().encode()
    encryption = serialization.BestAvailableEncryption(password)
    return loaded.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption), password


class Reloading(Generic[T]):
    """Caches the result of `read()`, and calls it again when any of the files at `paths` changes.

    Errors from the first call of `read` propagate. If a later call raises OSError or ValueError, the old value stays in
    use and one warning is logged. That happens for a half-written file, or a certificate whose key has not arrived yet.
    """

    def __init__(self, read: Callable[[], T], *paths: StrPath) -> None:
        self._read = read
        self._paths = paths
        self._names = tuple(os.fspath(path) for path in paths)
        self._stamps = self._stamp()
        self._value = read()

    def current(self) -> T:
        """Return the value, reloading it first if a file has changed. Costs one `stat` per file.

        If any of the files is a pipe, the value is never reloaded.
        """
        if None in self._stamps:
            return self._value
        try:
            stamps = self._stamp()  # stat first, so the next call sees a change made during the read
            if stamps != self._stamps:
                self._value, self._stamps = self._read(), stamps
                self._log_once(logging.INFO, f"using the new {', '.join(self._names)}", str(stamps))
        except (OSError, ValueError) as error:
            text = f"files have changed but cannot be used; the old ones stay in use until that is fixed: {error}"
            self._log_once(logging.WARNING, text)
        return self._value

    def _stamp(self) -> list[tuple[int, ...] | None]:
        """Return each file's inode, size and change times, or None for a pipe, which can be read only once."""
        return [
            (one.st_ino, one.st_size, one.st_mtime_ns, one.st_ctime_ns) if stat.S_ISREG(one.st_mode) else None
            for one in map(os.stat, self._paths)
        ]

    def _log_once(self, level: int, text: str, version: str = "") -> None:
        if _last_logged.get(self._names) != text + version:
            _last_logged[self._names] = text + version
            logger.log(level, "%s", text)


def renewing_context(make: Callable[[], ssl.SSLContext], *paths: StrPath) -> ssl.SSLContext:
    """Return an SSL context that is rebuilt with `make()` when the files at `paths` change (see `Reloading`).

    New connections use the latest context, and open connections are unaffected. Configure the context inside `make`,
    because settings on the returned object have no effect.
    """
    contexts = Reloading(make, *paths)

    # Defined here, because gevent may replace the base class after the import, and the old one's setters then recurse.
    class Renewing(ssl.SSLContext):
        """asyncio, uvloop and sockets only ask a context to wrap a connection, so it needs no other settings."""

        def wrap_bio(self, *arguments: Any, **more: Any) -> ssl.SSLObject:
            return contexts.current().wrap_bio(*arguments, **more)

        def wrap_socket(self, *arguments: Any, **more: Any) -> ssl.SSLSocket:
            return contexts.current().wrap_socket(*arguments, **more)

    first = contexts.current()
    context = Renewing(first.protocol)
    context.check_hostname, context.verify_mode = first.check_hostname, first.verify_mode
    return context


def _clean(data: bytes, path: StrPath, kind: str) -> bytes:
    lines = data.translate(None, _NOT_TEXT).decode().replace("\r", "\n").split("\n")
    text = "\n".join(line for line in lines if not line.lstrip().startswith("#"))
    blocks: list[tuple[str, str]] = _BLOCK.findall(text)
    if len(blocks) != text.count("-----BEGIN "):
        raise _refusal(path, "a block has no END line; is the file cut off?")
    if not blocks and kind == "CERTIFICATE" and data.startswith(_DER_STARTS):
        blocks = [(kind, base64.b64encode(data).decode())]
    if not any(label.endswith(kind) for label, _ in blocks):
        found = f"a {blocks[0][0].lower()}" if blocks else "no line -----BEGIN ...-----"
        raise _refusal(path, f"expected a {kind.lower()} in PEM form, found {found}")
    lines = []
    for label, body in blocks:
        if "ENCRYPTED" in label or "Proc-Type:" in body:
            if kind == "CERTIFICATE":
                continue
            way_out = f"openssl pkey -in {shell_word_or(os.fspath(path), 'FILE')} -out plain.key"
            raise _refusal(path, f"the key is encrypted with a passphrase; make one without: {way_out}")
        letters = "".join(body.replace("\\r", "").replace("\\n", "").split())  # drop escapes copied from JSON
        rows = (letters[at : at + 64] for at in range(0, len(letters), 64))
        lines += [f"-----BEGIN {label}-----", *rows, f"-----END {label}-----"]
    return "".join(f"{line}\n" for line in lines).encode()


@contextmanager
def _clean_file(path: StrPath, kind: str) -> Iterator[StrPath]:
    """Yield the path of a file with the content as strict PEM, because `ssl` loads keys only from files.

    On Linux, no copy is written to disk.
    """
    with Path(path).open("rb") as source:
        data = read_limited(source)
    clean = _clean(data, path, kind)
    if clean == data and Path(path).is_file():
        yield path
    elif _has_memory_files():
        with _unnamed_file(clean) as file:
            yield file
    else:
        with _temporary_file(clean) as copy:
            yield copy


@contextmanager
def _temporary_file(data: bytes) -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp())  # accessible only to its owner
    try:
        (folder / "pem").write_bytes(data)
        yield folder / "pem"
    finally:
        native.remove_tree(folder)


def _has_memory_files() -> bool:
    return hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd")


@contextmanager
def _unnamed_file(data: bytes) -> Iterator[str]:
    """Yield a path from which `data` can be read once. Only Windows writes it to disk, briefly.

    A memfd is preferred to a pipe: a pipe holds little data, and a fork in another thread could keep its write end
    open.
    """
    if sys.platform == "linux" and _has_memory_files():
        with open(os.memfd_create("pem"), "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    elif sys.platform == "win32":
        with _temporary_file(data) as path:
            yield str(path)
    else:
        reading, writing = os.pipe()
        with open(reading, "rb"):
            with open(writing, "wb", buffering=0) as pipe:
                os.set_blocking(writing, False)
                if pipe.write(data) != len(data):
                    raise _refusal("PEM", f"{len(data)} bytes are too many for a pipe; give them as files")
            yield f"/dev/fd/{reading}"


def _refusal(path: StrPath, cause: str, error: ssl.SSLError | None = None) -> ssl.SSLError:
    refusal = ssl.SSLError(ssl.SSL_ERROR_SSL.value, printable(f"{os.fspath(path)}: {cause}"))
    refusal.library, refusal.reason = (error.library, error.reason) if error else ("PEM", "BAD_FILE")
    return refusal

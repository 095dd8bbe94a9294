"""Certificates and keys from users' files, for `ssl` and for other libraries that take PEM.

The files are read as `pyraft.user_input` reads text, and may be indented or joined without a line end. A certificate
may also be in DER form. A file that cannot be opened raises the OSError that says so; all else raises `ssl.SSLError`,
whose text names the file and the cause. Nothing asks for a passphrase.

`Reloading` and `renewing_context` take up files that are replaced while the process runs.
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
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

from pyraft.user_input import InputError, StrPath, decode_text, printable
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

logger = logging.getLogger(__name__)

_said: Final[dict[tuple[str, ...], str]] = {}
"""What was logged last about each set of files. A node reads the same ones for several ports and directions."""

_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]{1,40})-----((?>(?:[^-]++|-(?!----))*))-----END \1-----")
_VALIDITY: Final = re.compile(rb"(?:\x17\x0d\d{12}|\x18\x0f\d{14})Z(?:\x18\x0f(\d{14})|\x17\x0d(\d{12}))Z")
"""The two times of a certificate in DER, with two or four digits a year (RFC 5280 §4.1.2.5). `ssl` shows a peer's."""
_DER_STARTS: Final = (b"\x30\x81", b"\x30\x82")


def client_context(authority: StrPath | None = None) -> ssl.SSLContext:
    """Return the context of a client that checks host names, and trusts `authority`, or else those of the system.

    It accepts the same certificates on every version of Python, which `ssl.create_default_context` does not.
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
    """Trust the certificates in a file. An intermediate authority is trusted without its root, and without the other
    authorities of that root.
    """
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    with _clean_file(authority, "CERTIFICATE") as file:
        try:
            context.load_verify_locations(file)
        except ssl.SSLError as error:
            raise _refusal(authority, f"not a valid certificate: {error}", error) from None


def load_certificate(context: ssl.SSLContext, certificate: StrPath, key: StrPath) -> None:
    """Show this certificate to others. The two may be one file."""
    with _clean_file(certificate, "CERTIFICATE") as chain_file, _clean_file(key, "PRIVATE KEY") as key_file:
        try:
            context.load_cert_chain(chain_file, key_file, password=b"")
        except ssl.SSLError as error:
            cause = f"its first certificate and the key in {os.fspath(key)} are damaged or do not fit together: {error}"
            raise _refusal(certificate, cause, error) from None
        _warn_if_expired(os.fspath(certificate), Path(chain_file).read_text("ascii"))


def _warn_if_expired(name: str, pem: str) -> None:
    """Only the other side would notice, and it just hangs up."""
    body = next(body for label, body in _BLOCK.findall(pem) if label.endswith("CERTIFICATE"))
    if (found := _VALIDITY.search(base64.b64decode(body))) is not None:
        end = (found[1] or (b"20" if found[2] < b"50" else b"19") + found[2]).decode()
        if end < time.strftime("%Y%m%d%H%M%S", time.gmtime()) and _said.get((name, "expired")) != end:
            _said[name, "expired"] = end
            day = f"{end[:4]}-{end[4:6]}-{end[6:8]}"
            logger.warning("the certificate %s has expired on %s, so others refuse it: renew it", printable(name), day)


def certificate_names(certificate: Mapping[str, Any] | None) -> set[str]:
    """Return the DNS names and IP addresses among the subjectAltNames of what `getpeercert` has returned."""
    names = (certificate or {}).get("subjectAltName", ())
    addresses = {str(ipaddress.ip_address(name.strip())) for kind, name in names if kind == "IP Address"}
    return addresses | {name.lower() for kind, name in names if kind == "DNS"}


def names_a_node(names: set[str], node_name: str) -> bool:
    """Return True if one of `names` is a node's, by the pattern of `TlsFiles.node_name`."""
    pattern = r"\d+".join(map(re.escape, node_name.lower().split("{id}")))
    return bool(node_name) and any(re.fullmatch(pattern, name) for name in names)


def why_not_trusted(certificate: Mapping[str, Any] | None, host: str, node_name: str) -> str:
    """Return why the server that was asked for at `host` may be any holder of a certificate of the authority, such as a
    worker; empty if its certificate is a node's, or is for that host.
    """
    names, host = certificate_names(certificate), host.lower().rstrip(".")
    try:
        fitting = {str(ipaddress.ip_address(host))}
    except ValueError:
        fitting = {host, f"*.{host.partition('.')[2]}"}
    if names & fitting or names_a_node(names, node_name):
        return ""
    said = printable(", ".join(sorted(names))[:200]) or "no name"
    return f"expected a certificate for {host} or for a node, got one for {said}"


def read_pem(path: StrPath, kind: str) -> bytes:
    """Return the blocks of a file in the strict form of PEM. One must be of `kind`: CERTIFICATE or PRIVATE KEY."""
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
    """As `load_authority` and `load_certificate`, from strict PEM in memory. Nothing is written to a disk."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=authority.decode("latin-1"))
    with _unnamed_file(certificate) as chain_file, _unnamed_file(key) as key_file:
        context.load_cert_chain(chain_file, key_file, password=b"")


class Reloading(Generic[T]):
    """What `read()` makes of the files at `paths`, made again when one of them has changed.

    The first call of `read` raises as it does. If a later one raises OSError or ValueError, as for a half-written file
    or a certificate whose key has not arrived yet, the old value stays in use, and one warning is logged.
    """

    def __init__(self, read: Callable[[], T], *paths: StrPath) -> None:
        self._read = read
        self._paths = tuple(os.fspath(path) for path in paths)
        self._stamps = self._stamp()
        self._value = read()

    def current(self) -> T:
        """Return the value. Costs one `stat` for each file."""
        if None in self._stamps:
            return self._value
        try:
            stamps = self._stamp()  # before reading: a change in between is then seen the next time
            if stamps != self._stamps:
                self._value, self._stamps = self._read(), stamps
                self._say(logging.INFO, f"using the new {', '.join(self._paths)}", str(stamps))
        except (OSError, ValueError) as error:
            text = f"files have changed but cannot be used; the old ones stay in use until that is mended: {error}"
            self._say(logging.WARNING, text)
        return self._value

    def _stamp(self) -> list[tuple[int, ...] | None]:
        """Return what changes with each file; None for a pipe, which can be read only once."""
        return [
            (one.st_ino, one.st_size, one.st_mtime_ns, one.st_ctime_ns) if stat.S_ISREG(one.st_mode) else None
            for one in map(os.stat, self._paths)
        ]

    def _say(self, level: int, text: str, version: str = "") -> None:
        if _said.get(self._paths) != text + version:
            _said[self._paths] = text + version
            logger.log(level, "%s", printable(text))


class _RenewingContext(ssl.SSLContext):
    """Has no settings of its own: asyncio, uvloop and sockets ask it only to wrap a connection."""

    contexts: Reloading[ssl.SSLContext]

    def wrap_bio(self, *arguments: Any, **more: Any) -> ssl.SSLObject:
        return self.contexts.current().wrap_bio(*arguments, **more)

    def wrap_socket(self, *arguments: Any, **more: Any) -> ssl.SSLSocket:
        return self.contexts.current().wrap_socket(*arguments, **more)


def renewing_context(make: Callable[[], ssl.SSLContext], *paths: StrPath) -> ssl.SSLContext:
    """Return a context that gives each new connection what `make()` makes of the present files at `paths`, as
    `Reloading` does. Connections that are open stay. Make all settings in `make`: those of the result have no effect.
    """
    contexts = Reloading(make, *paths)
    first = contexts.current()
    context = _RenewingContext(first.protocol)
    context.check_hostname, context.verify_mode = first.check_hostname, first.verify_mode
    context.contexts = contexts
    return context


def _clean(data: bytes, path: StrPath, kind: str) -> bytes:
    try:
        text = decode_text(data)
    except InputError:  # the blocks are ASCII, whatever the comments around them are
        text = data.decode("latin-1")
    text = "\n".join(line for line in text.split("\n") if not line.lstrip().startswith("#"))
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
            way_out = f"openssl pkey -in {os.fspath(path)} -out plain.key"
            raise _refusal(path, f"the key is encrypted with a passphrase; make one without: {way_out}")
        letters = "".join(body.replace("\\r", "").replace("\\n", "").split())  # as copied from JSON
        rows = (letters[at : at + 64] for at in range(0, len(letters), 64))
        lines += [f"-----BEGIN {label}-----", *rows, f"-----END {label}-----"]
    return "".join(f"{line}\n" for line in lines).encode()


@contextmanager
def _clean_file(path: StrPath, kind: str) -> Iterator[StrPath]:
    """Yield a file with the strict form, because `ssl` takes keys only from files. On Linux no copy reaches a disk."""
    with Path(path).open("rb") as source:
        data = read_limited(source)
    clean = _clean(data, path, kind)
    if clean == data and Path(path).is_file():
        yield path
    elif _has_memory_files():
        with _unnamed_file(clean) as file:
            yield file
    else:
        with tempfile.TemporaryDirectory() as folder:  # only its owner may enter it
            Path(folder, "pem").write_bytes(clean)
            yield Path(folder, "pem")


def _has_memory_files() -> bool:
    return hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd")


@contextmanager
def _unnamed_file(data: bytes) -> Iterator[str]:
    """Yield a path from which `data` can be read once. A pipe is the second choice: it holds little, and a fork in
    another thread could keep its writing end open.
    """
    if sys.platform == "linux" and _has_memory_files():
        with open(os.memfd_create("pem"), "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    elif sys.platform == "win32":
        raise _refusal("PEM", "Windows cannot load a key from memory; give it as a file")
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

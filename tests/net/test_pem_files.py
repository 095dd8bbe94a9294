"""Loading certificates and keys: file encodings, kinds of CA, and error messages."""

import os
import ssl
import textwrap
from datetime import UTC, datetime, timedelta

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from pyraft.host import TlsFiles
from pyraft.net.pem_files import client_context, read_pem


def shake_hands(client, server):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(down, up, server_hostname="node-1"), server.wrap_bio(up, down, server_side=True)]
    for end in ends * 2:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue


def connect(client, server):
    """Raise SSLError unless each accepts the other."""
    shake_hands(client.context(is_server=False), server.context(is_server=True))


def https(files):
    context = files.context(is_server=True)
    context.verify_mode = ssl.CERT_NONE
    return context


def node(folder, signer, trusted, save=str.encode):
    folder.mkdir(exist_ok=True)
    issued = signer.issue_cert("node-1")
    chain = b"".join(one.bytes() for one in issued.cert_chain_pems)
    texts = {"node.pem": chain, "node.key": issued.private_key_pem.bytes(), "ca.pem": trusted.cert_pem.bytes()}
    for name, text in texts.items():
        (folder / name).write_bytes(save(text.decode()))
    return TlsFiles(*(str(folder / name) for name in texts))


@pytest.mark.long
@pytest.mark.parametrize("is_in_memory", [True, False])
@pytest.mark.parametrize(
    "save",
    [
        pytest.param(lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"), id="Notepad"),
        pytest.param(lambda text: text.replace("\n", "\r\n").encode("utf-16"), id="PowerShell"),
        pytest.param(lambda text: f"# \u4e2d\n{text}".replace("\n", "\r").encode("utf-32-be"), id="UTF-32"),
        pytest.param(lambda text: textwrap.indent(text, "  ").encode(), id="YAML"),
        pytest.param(lambda text: text.replace("\n", "\\n").encode(), id="JSON"),
        pytest.param(lambda text: text.replace("\n", " ").encode(), id="one line"),
        pytest.param(lambda text: text.replace("-\n-", "--").strip().encode(), id="joined"),
        pytest.param(lambda text: f"subject=Müller\n{text}".encode("cp1252"), id="comment"),
    ],
)
def test_pem_files_load_despite_other_encodings_line_endings_and_indentation(tmp_path, monkeypatch, save, is_in_memory):
    if not is_in_memory:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    root = trustme.CA()
    files = node(tmp_path, root.create_child_ca(), root, save)
    connect(files, files)
    assert read_pem(files.authority, "CERTIFICATE") == root.cert_pem.bytes()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_authority_that_is_commented_out_is_not_trusted(tmp_path, encoding):
    old, new = trustme.CA(), trustme.CA()
    files = node(tmp_path, old, new)
    text = textwrap.indent(old.cert_pem.bytes().decode(), "# ") + files.authority.read_text()
    files.authority.write_text(text, encoding=encoding)
    with pytest.raises(ssl.SSLCertVerificationError):
        connect(files, files)


def test_a_ca_certificate_in_der_form_is_accepted(tmp_path):
    root = trustme.CA()
    files = node(tmp_path, root, root)
    files.authority.write_bytes(ssl.PEM_cert_to_DER_cert(root.cert_pem.bytes().decode()))
    connect(files, files)


def test_trusting_an_intermediate_ca_accepts_its_certificates_but_not_its_roots_or_siblings(tmp_path):
    root = trustme.CA()
    ours = root.create_child_ca()
    own = node(tmp_path / "own", ours, ours)
    connect(own, own)
    shake_hands(client_context(own.authority), https(own))
    for signer in (root, root.create_child_ca()):
        other = node(tmp_path / "other", signer, root)
        for client, server in ((own, other), (other, own)):
            with pytest.raises(ssl.SSLCertVerificationError):
                connect(client, server)
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(client_context(own.authority), https(other))


def test_ca_certificate_without_a_key_usage_extension_is_accepted(tmp_path):
    """A CA certificate made by `openssl req -x509` has no key usage extension. Python's default TLS context rejects
    such a CA from 3.13 on, but pyraft's must accept it.
    """
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=ca")
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
    made = made.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    made = made.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    pem = serialization.Encoding.PEM
    secret = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    plain = trustme.CA.from_pem(made.sign(key, hashes.SHA256()).public_bytes(pem), secret)
    files = node(tmp_path, plain, plain)
    client = client_context(files.authority)
    assert client.check_hostname
    shake_hands(client, https(files))


@pytest.mark.parametrize("form", [serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL])
def test_an_encrypted_key_is_refused_with_the_file_name_and_a_remedy(tmp_path, form):
    root = trustme.CA()
    files = node(tmp_path, root, root)
    key = serialization.load_pem_private_key(files.key.read_bytes(), None)
    files.key.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, form, serialization.BestAvailableEncryption(b"abcd"))
    )
    with pytest.raises(ssl.SSLError, match=r"node\.key: the key is encrypted.*openssl pkey"):
        files.context(is_server=True)


@pytest.mark.parametrize(
    ("name", "change", "cause"),
    [
        ("ca.pem", lambda files: b"", "expected a certificate in PEM form"),
        ("ca.pem", lambda files: files.authority.read_bytes()[:200], "cut off"),
        ("ca.pem", lambda files: files.authority.read_bytes().replace(b"MII", b"AAA", 1), "not a valid certificate"),
        ("node.key", lambda files: files.certificate.read_bytes(), "expected a private key .* found a certificate"),
        ("node.pem", lambda files: files.authority.read_bytes(), r"node\.key .* do not match"),
    ],
)
def test_the_error_for_an_invalid_pem_file_names_the_file_and_the_cause(tmp_path, name, change, cause):
    root = trustme.CA()
    files = node(tmp_path, root, root)
    (tmp_path / name).write_bytes(change(files))
    with pytest.raises(ssl.SSLError, match=f"{name}: .*{cause}"):
        files.context(is_server=False)

"""Secrets and credentials as texts, files and variables."""

import dataclasses
import os
import pickle
import ssl
import subprocess
import sys
import tempfile
import traceback

import pytest
from cryptography import x509

from pyraft.__main__ import main
from pyraft.host import Client, Credential, HostOptions, Secret, TlsFiles
from pyraft.net import pem_files
from pyraft.service import SettingsError
from pyraft.service.config.credentials import client_tls_from_env, secret_from_env

ONE = "702833b66f23955a637dd655554832ff3464f66a291ffdf3577001eddffc8c47"
TWO = Secret.generate()


@pytest.fixture(params=["memory file", "pipe"])
def both_ways(request, monkeypatch):
    """Keys reach `ssl` through a pipe where the system has no files in memory, as on macOS."""
    if request.param == "pipe":
        monkeypatch.delattr(os, "memfd_create", raising=False)


def shake(server, client):
    """Run a handshake in memory; return the names that the server has seen."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(back, there), server.wrap_bio(there, back, server_side=True)]
    for end in ends * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return [name for _, name in ends[1].getpeercert()["subjectAltName"]]


def names(tls, secret=ONE):
    return shake(Secret(secret).for_node(1).context(True), tls.context(False))


def saved(path, data):
    path.write_bytes(data if isinstance(data, bytes) else data.encode())
    path.chmod(0o600)
    return path


def test_the_ca_certificate_derived_from_a_fixed_secret_keeps_its_key_subject_and_validity():
    authority = x509.load_pem_x509_certificate(Secret(ONE).authority_pem().encode())
    assert (
        authority.public_key().public_numbers().x == 0x9D9F0B562E80FF6FAB1CA1A4F9D926ECF453E5E92F48956B0F53ADB8579350CF
    )
    assert authority.subject.rfc4514_string() == "CN=pyraft authority 657f8a1368a9084c3d28c6484301c07eff83ff1e"
    assert (authority.not_valid_before_utc.year, authority.not_valid_after_utc.year) == (1970, 9999)


def test_certificates_derived_from_a_secret_pass_strict_x509_verification():
    secret = Secret(ONE)
    server, client = secret.for_node(2**63 - 1).context(True), secret.for_admin().context(False)
    for context in (server, client):
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    assert shake(server, client) == ["admin"]
    assert names(secret.for_node(7)) == ["node-7", "pyraft"]
    assert names(secret) == names(secret.for_client()) == names(Credential(secret.credential())) == ["client"]


@pytest.mark.parametrize(
    "text",
    [
        *("", " \n", ",", '""', "hunter2", ONE[:-1], ONE + "0", ONE[:-1] + "g", f"{ONE},{TWO[1:]}", "٣" * 64),
        *("0" * 64, "0" * 63 + "1", "deadbeef" * 8, "0123456789abcdef" * 4, ("1234567890" * 7)[:64], ONE[:32] * 2),
        *(bytes(range(32)).hex(), bytes(range(255, 223, -1)).hex(), "".join(map(str, range(1, 40)))[:64]),
        *("".join(f"{number:02}" for number in range(32)), "".join(digit * 4 for digit in "0123456789abcdef")),
        f"{ONE},{'a' * 64}",
    ],
    ids=lambda text: str(len(text)),
)
def test_a_weak_or_malformed_secret_is_refused_without_being_shown(text):
    with pytest.raises(ValueError, match="pyraft secret") as caught:
        Secret(text)
    assert len(text) < 7 or text[:7] not in str(caught.value)
    with pytest.raises(SettingsError, match="PYRAFT_SECRET"):
        secret_from_env({"PYRAFT_SECRET": text})


def test_random_secrets_are_not_taken_for_weak():
    assert len({Secret(Secret.generate()) for _ in range(300)}) == 300


def test_no_repr_or_error_shows_a_secret():
    secret = Secret(ONE)
    options = HostOptions(cluster="c", node=1, data_dir=None, listen="127.0.0.1:1", tls=secret)
    shown = [repr(one) for one in (secret, options, dataclasses.asdict(options), Credential(secret.credential()))]
    for mistake in (
        lambda: dataclasses.replace(options, tls=ONE),
        lambda: Client(["127.0.0.1:1"], tls=ONE),
        lambda: Secret(ONE.encode()),
        lambda: Secret(secret.credential()),
        lambda: Credential(ONE),
        lambda: secret_from_env({"PYRAFT_SECRET_FILE": ONE}),
        lambda: client_tls_from_env({"PYRAFT_CREDENTIAL_FILE": secret.credential()}),
    ):
        with pytest.raises((TypeError, ValueError, SettingsError)) as caught:
            mistake()
        shown += traceback.format_exception(caught.value)
    assert [text for text in shown if ONE[:12] in text or "MIGH" in text] == []  # so begins every key


def test_host_options_derive_the_certificate_for_their_node_id_from_the_secret():
    options = HostOptions(cluster="c", node=1, data_dir=None, listen="127.0.0.1:1", tls=Secret(ONE))
    assert names(options.tls)[0] == "node-1"
    assert names(dataclasses.replace(options, node=2).tls)[0] == "node-2"
    assert pickle.loads(pickle.dumps(options)) == options != dataclasses.replace(options, tls=Secret(TWO))
    for of_client in (Secret(ONE), Credential(Secret(ONE).credential())):
        with pytest.raises(ValueError, match="node"):
            of_client.context(is_server=True)


@pytest.mark.parametrize(
    "data",
    [
        f"{ONE},{TWO}\n",
        f"{ONE}\r\n{TWO}\r\n",
        f"\ufeff{ONE}, {TWO},",
        f"{ONE},{TWO}".upper(),
        f'"{ONE} {TWO}"',
        f"{ONE},{TWO}\r\n".encode("utf-16"),
    ],
    ids=["newline", "crlf", "bom", "upper", "quoted", "utf-16"],
)
def test_a_secret_file_may_have_crlf_a_bom_quotes_upper_case_or_utf_16(tmp_path, data):
    secret = secret_from_env({"PYRAFT_SECRET_FILE": str(saved(tmp_path / "secret", data))})
    assert shake(secret.for_node(1).context(True), Secret(f"{TWO},{ONE}").context(False)) == ["client"]
    assert names(secret) == ["client"], "the first signs"


@pytest.mark.slow
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\\n", " ", "\n    "])
def test_a_credential_is_accepted_with_a_bom_or_mangled_line_endings(tmp_path, line_end, both_ways):
    text = Secret(ONE).credential().replace("\n", line_end)
    file = saved(tmp_path / "credential", f"\ufeff{text}")
    for environ in ({"PYRAFT_CREDENTIAL": text}, {"PYRAFT_CREDENTIAL_FILE": str(file), "PYRAFT_SECRET": TWO}):
        assert names(client_tls_from_env(environ)) == ["client"]


def test_a_misspelled_credential_variable_logs_the_correct_name(caplog):
    environ = {"PYRAFT_CREDENTIALS_FILE": "credential", "PYRAFT_ADMIN_TOKEN": "t", "PYRAFT_CLIENT_LISTEN": "a:1"}
    assert client_tls_from_env(environ) is None
    assert caplog.messages == ["PYRAFT_CREDENTIALS_FILE is not used; is PYRAFT_CREDENTIAL_FILE meant?"]


def test_a_damaged_credential_is_refused(both_ways):
    text, other = Secret(ONE).credential(), Secret(ONE).credential()
    key, authority = "-----BEGIN PRIVATE", text.rindex("-----BEGIN")
    for bad in (
        text[:-40],
        text[:authority],
        Secret(ONE).authority_pem(),
        text[: text.index(key)] + other[other.index(key) :],
    ):
        with pytest.raises(SettingsError, match=r"PYRAFT_CREDENTIAL: .*pyraft credential"):
            client_tls_from_env({"PYRAFT_CREDENTIAL": bad})


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"SECRET_FILE": ""}, "set, but empty"),
        ({"CREDENTIAL": " "}, "set, but empty"),
        ({"SECRET": ONE, "SECRET_FILE": "file"}, "both set"),
        ({"SECRET": ONE, "TLS_KEY": "file"}, "PYRAFT_TLS_KEY are both set"),
        ({"SECRET_FILE": "no-such-file"}, "PYRAFT_SECRET_FILE: .*no-such-file"),
        ({"TLS_KEY": "file"}, "also needs"),
    ],
)
def test_empty_conflicting_or_incomplete_tls_variables_raise_settings_error(variables, words):
    with pytest.raises(SettingsError, match=words):
        client_tls_from_env({f"PYRAFT_{name}": text for name, text in variables.items()})


def test_without_a_secret_or_credential_the_client_uses_tls_files_or_no_tls():
    assert secret_from_env({}) is None
    assert client_tls_from_env({"PYRAFT_TLS_KEY": ""}) is None
    files = {"PYRAFT_TLS_AUTHORITY": "a", "PYRAFT_TLS_KEY": "k", "PYRAFT_TLS_CERTIFICATE": "c"}
    assert client_tls_from_env(files) == TlsFiles("c", "k", "a")


def test_changed_secret_and_credential_files_are_reloaded(tmp_path, caplog):
    secret_file, credential_file = saved(tmp_path / "s", ONE), saved(tmp_path / "c", Secret(ONE).credential())
    server = Secret.from_file(secret_file).for_node(1).renewing_context(True)
    worker = Credential.from_file(credential_file).renewing_context(False)
    saved(secret_file, TWO[:30])
    assert shake(server, worker) == ["client"]
    assert "cannot be used" in caplog.text
    saved(secret_file, TWO)
    with pytest.raises(ssl.SSLError):
        shake(server, worker)
    assert caplog.text.count("open ones stay until a restart") == 1
    saved(credential_file, Secret(TWO).credential() + "\n")
    assert shake(server, worker) == ["client"]
    assert TWO[:12] not in caplog.text


def test_a_secret_read_from_a_pipe_works_without_temporary_files(monkeypatch):
    monkeypatch.setattr(pem_files, "_has_memory_files", lambda: False)
    monkeypatch.delattr(tempfile, "TemporaryDirectory")
    reading, writing = os.pipe()
    os.write(writing, ONE.encode())
    os.close(writing)
    with open(reading, "rb"):
        secret = Secret.from_file(f"/dev/fd/{reading}")
    assert names(secret) == ["client"]


@pytest.mark.slow
def test_a_secret_needs_the_cryptography_package_and_a_credential_does_not():
    code = (
        "import sys; sys.modules['cryptography'] = None; from pyraft.host import Credential, Secret;"
        "Credential(sys.stdin.read()); Secret(Secret.generate())"
    )
    text = Secret(ONE).credential()
    done = subprocess.run([sys.executable, "-c", code], input=text, capture_output=True, text=True, check=False)
    assert "a secret needs the extra `admin` (cryptography is missing)" in done.stderr


def test_the_secret_credential_and_authority_commands_print_usable_output(tmp_path, capsys, monkeypatch):
    def printed(*arguments):
        assert main(arguments) == 0
        return capsys.readouterr().out

    assert main(["credential"]) == 1
    assert "--secret-file" in capsys.readouterr().err
    text = printed("secret")
    credential = printed("credential", "--secret-file", str(saved(tmp_path / "secret", text)))
    assert names(Credential(credential), text) == ["client"]
    monkeypatch.setenv("PYRAFT_SECRET", f"{text},{ONE}")
    assert [line for line in printed("authority").split("\n") if "BEGIN" in line] == ["-----BEGIN CERTIFICATE-----"] * 2

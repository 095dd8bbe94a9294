"""Settings of replicas without configured ids, and variables that are misspelled, empty, or hidden by code."""

import asyncio
import re
from functools import partial

import pytest

from pyraft.host import DataDirectoryError, Secret
from pyraft.service import Service, Settings, SettingsError

LISTED = "b.shop:1, A.shop:1,c.shop:1"
WITH_IDS = "1=a:1,2=b:1,3=c:1"


def read(**given):
    return Settings.from_env({f"PYRAFT_{name}": text for name, text in given.items()})


def test_a_replicas_join_addresses_are_the_other_entries_of_the_founders_list():
    settings = read(FOUNDERS=LISTED, ADVERTISE="B.shop.:1", SECRET=Secret.generate())
    options = settings.host_options()
    assert settings.listed == ("a.shop:1", "b.shop:1", "c.shop:1")
    assert (list(options.join), options.founders, options.data_dir.name) == (
        ["a.shop:1", "c.shop:1"],
        {},
        "pyraft-replica",
    )
    assert options.tls is not None


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"ADVERTISE": "", "LISTEN": "a.shop:1"}, "set PYRAFT_ADVERTISE"),
        ({"NODE": "1"}, "unset PYRAFT_NODE"),
        ({"JOIN": "a.shop:1"}, "unset PYRAFT_JOIN"),
        ({"ACCEPT_JOINERS": "no"}, "unset PYRAFT_ACCEPT_JOINERS"),
        ({"ADVERTISE": "$(POD_NAME).shop:1"}, "was not replaced"),
        ({"ADVERTISE": "0.0.0.0:1"}, "PYRAFT_ADVERTISE: expected an address that other nodes can reach"),
        ({"FOUNDERS": "a.shop:1,A.shop:1"}, "names a.shop:1 twice"),
        ({"FOUNDERS": "a.shop,b.shop"}, "PYRAFT_FOUNDERS: expected an address host:port"),
        ({"FOUNDERS": "1=a.shop:1,b.shop:1"}, "PYRAFT_FOUNDERS: expected ID=HOST:PORT"),
        ({"SECRETFILE": "secret"}, "write PYRAFT_SECRET_FILE"),
        ({"DATADIR": "/data"}, "write PYRAFT_DATA_DIR"),
        ({"NEWCLUSTER": "no"}, "write PYRAFT_NEW_CLUSTER"),
        ({"FOUNDERS": ","}, "PYRAFT_FOUNDERS"),
        ({"TLS_CERTIFICATE": "c", "TLS_KEY": "k", "TLS_AUTHORITY": "a"}, "use PYRAFT_SECRET"),
    ],
)
def test_invalid_settings_beside_a_founders_list_raise_an_error_that_names_the_cause(given, text):
    with pytest.raises(SettingsError, match=text):
        read(**{"FOUNDERS": LISTED, "ADVERTISE": "a.shop:1", **given})


@pytest.mark.parametrize(
    "environ",
    [
        {"PYRAFT_CLUSTER": WITH_IDS},
        {"PYRAFT_CLUSTER": "http://a:1/,http://b:1/"},
        {"PYRAFT_NODE_ID": "2", "PYRAFT_PEERS": WITH_IDS},
        {"PYRAFT_MEMBERS": LISTED},
        {"RAFTEXAMPLE_ID": "2", "RAFTEXAMPLE_CLUSTER": WITH_IDS},
    ],
)
def test_a_member_list_in_the_wrong_variable_is_refused_instead_of_running_a_single_node(environ):
    with pytest.raises(SettingsError, match="write PYRAFT_FOUNDERS"):
        Settings.from_env(environ)


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"ID": "2"}, "PYRAFT_ID is not a setting; write PYRAFT_NODE, or unset it"),
        ({"ACCEPT_JOINER": "no"}, "write PYRAFT_ACCEPT_JOINERS"),
        ({"secret": "x"}, "write PYRAFT_SECRET"),
        ({"COLOUR": "red", "PORT": "9021"}, "PYRAFT_COLOUR is not a setting; unset it. PYRAFT_PORT is not"),
        ({"PEERS": "tcp://a:1"}, "write PYRAFT_FOUNDERS"),
        ({"FOUNDERS": WITH_IDS, "NODE": "1", "REPLICAS": "3"}, "PYRAFT_REPLICAS is not a setting"),
    ],
)
def test_an_unknown_variable_is_refused_with_the_likely_name(given, text):
    with pytest.raises(SettingsError, match=text):
        read(**given)


def test_the_variables_of_other_programs_and_empty_ones_change_nothing(caplog):
    of_tools = {"ADDRESSES": LISTED, "ADMIN": "a:1", "ADMIN_CA": "ca", "CREDENTIAL_FILE": "c", "STOP_EVENT": "e"}
    of_builds = {"COMPILE": "0", "TESTS_ON": "uvloop", "TEST_SECONDS": "9", "WINDOWS_PYTHON": "3.12"}
    of_kubernetes = {"SERVICE_HOST": "10.0.0.1", "PORT": "udp://10.0.0.1:80", "ADMIN_PORT_80_SCTP_ADDR": "10.0.0.1"}
    assert read(**of_tools, **of_builds, **of_kubernetes, COLOUR="") == Settings()
    assert not caplog.messages


def start(settings):
    async def main():
        async with Service(settings=settings) as service:
            return service.node.id

    return asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("log", ["segments", "sqlite", "rocksdb"])
def test_a_data_directory_keeps_its_random_node_id_across_restarts(tmp_path, log):
    if log == "rocksdb":
        pytest.importorskip("rocksdict")

    def replica(name, **more):
        address = "127.0.0.1:1"
        given = {"founders": [address], "advertise": address, "listen": "127.0.0.1:0", "log": log, **more}
        return Settings(data_dir=tmp_path / name, **given)

    first = start(replica("a"))
    assert len(str(first)) == 9
    assert start(replica("a")) == first != start(replica("b"))
    with pytest.raises(DataDirectoryError, match="of cluster 'pyraft', not to"):
        start(replica("a", cluster="other"))


def test_new_cluster_false_also_forbids_bootstrap_for_a_node_with_a_fixed_id(tmp_path):
    given = {"data_dir": tmp_path, "listen": "127.0.0.1:0"}
    with pytest.raises(SettingsError, match="PYRAFT_NEW_CLUSTER forbids"):
        start(Settings(new_cluster=False, **given))
    assert start(Settings(**given)) == start(Settings(new_cluster=False, **given)) == 1


def test_a_start_without_node_id_or_data_dir_is_refused_if_a_numbered_default_data_directory_exists(
    tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "pyraft-data-2").mkdir()
    with pytest.raises(SettingsError, match="set PYRAFT_DATA_DIR"):
        start(Settings(founders=["127.0.0.1:1"], advertise="127.0.0.1:1"))


# -- variables that a template has left empty


@pytest.mark.parametrize(
    ("name", "given"),
    [
        ("FOUNDERS", {"FOUNDERS": "", "ADVERTISE": "127.0.0.1:1"}),
        ("FOUNDERS", {"FOUNDERS": " \n", "ADVERTISE": "a.shop:1", "NODE": ""}),
        ("FOUNDERS", {"FOUNDERS": '""', "ADVERTISE": "", "LISTEN": "10.0.0.2:1"}),
        ("JOIN", {"JOIN": "", "ADVERTISE": "a.shop:1"}),
        ("JOIN", {"JOIN": ", ,", "ADVERTISE": "a.shop:1"}),
    ],
)
def test_an_empty_founders_or_join_variable_is_refused_if_each_node_would_bootstrap_its_own_cluster(
    name, given, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SettingsError, match=f"PYRAFT_{name} is set but empty"):
        read(**given)


@pytest.mark.parametrize(
    ("given", "warned"),
    [
        ({"FOUNDERS": ""}, ["PYRAFT_FOUNDERS"]),
        ({"JOIN": "", "NODE": "1", "ADVERTISE": "a.shop:1"}, ["PYRAFT_JOIN"]),
        ({"FOUNDERS": "", "JOIN": "a.shop:1", "NODE": "2", "ADVERTISE": "b.shop:1"}, []),
        ({"FOUNDERS": LISTED, "JOIN": "", "ADVERTISE": "a.shop:1"}, []),
    ],
)
def test_an_environment_variable_that_may_be_empty_on_purpose_is_accepted_with_at_most_a_warning(
    given, warned, caplog, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    read(**given)
    assert [text.split()[0] for text in caplog.messages] == warned


def test_a_node_with_existing_data_starts_with_a_warning_if_founders_is_empty(tmp_path, caplog):
    given = {"DATA_DIR": str(tmp_path), "LISTEN": "127.0.0.1:0", "ADVERTISE": "127.0.0.1:1"}
    assert start(read(**given)) == start(read(FOUNDERS="", **given)) == 1
    assert "PYRAFT_FOUNDERS is set but empty" in caplog.text


@pytest.mark.parametrize("name", ["DATA_DIR", "NEW_CLUSTER"])
@pytest.mark.parametrize("text", ["", " ", '""'])
def test_an_empty_data_dir_or_new_cluster_variable_is_refused(name, text):
    with pytest.raises(SettingsError, match=f"PYRAFT_{name} is set but empty"):
        read(**{name: text})


# -- settings in code, beside variables


@pytest.fixture
def start_beside(tmp_path, monkeypatch):
    """Return a function that sets variables, and starts a node with the settings that `make` then returns."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "token").write_text("0123456789abcdef")

    def start_with(variables, make):
        for name, text in variables.items():
            monkeypatch.setenv(f"PYRAFT_{name}", text)
        return start(make(listen="127.0.0.1:0"))

    return start_with


@pytest.mark.parametrize(
    "variables",
    [
        {"SECRET": Secret.generate()},
        {"TLS_CERTIFICATE": "c", "TLS_KEY": "k", "TLS_AUTHORITY": "a"},
        {"DATA_DIR": "volume", "NEW_CLUSTER": "no"},
        {"FOUNDERS": WITH_IDS},
        {"ADMIN_TOKEN_FILE": "token"},
        {"INSECURE": "yes"},
    ],
    ids=" ".join,
)
def test_a_variable_that_settings_in_code_would_hide_is_refused(variables, start_beside, tmp_path):
    with pytest.raises(SettingsError, match=r"would have no effect.*Settings\.from_env") as caught:
        start_beside(variables, Settings)
    assert set(re.findall(r"PYRAFT_(\w+)", str(caught.value))) == set(variables)
    assert not (tmp_path / "pyraft-data").exists()


@pytest.mark.parametrize("variables", [{"DATADIR": "volume"}, {"DATA_DIR": ""}, {"SECRET": ""}, {"NODE": "two"}])
def test_a_faulty_variable_is_refused_beside_settings_in_code_too(variables, start_beside):
    with pytest.raises(SettingsError, match=f"PYRAFT_{next(iter(variables))}"):
        start_beside(variables, Settings)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "make"),
    [
        ({"NODE": "1", "NEW_CLUSTER": "yes", "JOIN": "", "LISTEN": "a:1", "ADDRESSES": "a:1"}, Settings),
        ({"DATA_DIR": ""}, partial(Settings, data_dir="other")),
        ({"ADMIN_TOKEN_FILE": "token"}, partial(Settings, admin_token_file="token")),
        ({"ADMIN_TOKEN_FILE": "missing", "ADMIN_TOKEN": "0123456789abcdef"}, Settings.from_env),
        ({"SECRET": Secret.generate(), "DATA_DIR": "volume"}, Settings.from_env),
    ],
)
def test_settings_in_code_start_beside_variables_that_they_set_or_that_change_nothing(variables, make, start_beside):
    assert start_beside(variables, make) == 1


# -- ports beyond loopback


@pytest.mark.slow
@pytest.mark.parametrize(
    "given",
    [
        {"LISTEN": "0.0.0.0:0", "ADVERTISE": "127.0.0.1:1"},
        {"CLIENT_LISTEN": "0.0.0.0:0"},
        {"ADMIN_LISTEN": "0.0.0.0:0", "ADMIN_TOKEN": "0123456789abcdef"},
    ],
    ids=lambda given: next(iter(given)),
)
def test_a_port_beyond_loopback_needs_the_secret_or_insecure(given, tmp_path):
    given = {"LISTEN": "127.0.0.1:0", "DATA_DIR": str(tmp_path), **given}
    with pytest.raises(SettingsError, match=r"PYRAFT_SECRET.*PYRAFT_INSECURE=yes"):
        start(read(**given))
    assert start(read(INSECURE="yes", **given)) == start(read(SECRET=Secret.generate(), **given)) == 1

"""Settings of replicas without configured ids, and misspelled, unused or empty environment variables."""

import asyncio
import logging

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
        {"PYRAFT_ID": "2", "PYRAFT_CLUSTER": WITH_IDS},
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
    ("given", "said"),
    [
        ({"ID": "2"}, ["PYRAFT_ID is not used; is PYRAFT_NODE meant?"]),
        ({"DATADIR": "x"}, ["PYRAFT_DATADIR is not used; is PYRAFT_DATA_DIR meant?"]),
        ({"OTHERS": LISTED}, ["PYRAFT_OTHERS is not used; is PYRAFT_FOUNDERS meant?"]),
        ({"COLOUR": "red"}, ["PYRAFT_COLOUR is not used"]),
        (
            {"FOUNDERS": WITH_IDS, "NODE": "1", "PEERS": WITH_IDS},
            ["PYRAFT_PEERS is not used; is PYRAFT_FOUNDERS meant?"],
        ),
        ({"ADDRESSES": LISTED, "COMPILE": "0", "SERVICE_HOST": "10.0.0.1", "PORT": "tcp://10.0.0.1:80"}, []),
    ],
)
def test_an_unused_pyraft_variable_logs_a_warning_with_the_likely_name(given, said, caplog):
    with caplog.at_level(logging.WARNING):
        read(**given)
    assert caplog.messages == said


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
        ({"FOUNDERS": LISTED, "ADVERTISE": "a.shop:1", "DATA_DIR": ""}, ["PYRAFT_DATA_DIR"]),
        ({"NEW_CLUSTER": ""}, ["PYRAFT_NEW_CLUSTER"]),
        ({"FOUNDERS": "", "JOIN": "a.shop:1", "NODE": "2", "ADVERTISE": "b.shop:1", "DATA_DIR": ""}, []),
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

"""The admin commands find the cluster's secret, and accept addresses in place of node ids."""

import shutil

import pytest
from admin_cluster import operated, patient, pyraft  # noqa: F401
from real_hosts import cluster, run
from waiting import until

from pyraft.admin import serve_admin
from pyraft.host import Secret
from pyraft.host.runtime import peers


@pytest.mark.slow
def test_commands_find_the_secret_and_the_port_in_the_environment_of_a_node(tmp_path, monkeypatch):
    text, file = Secret.generate(), tmp_path / "secret"
    file.touch(0o600)
    file.write_text(f"{text}\n")

    async def scenario():
        async with cluster(tmp_path, "main", size=1, tls=Secret(text)) as nodes:
            admin = await serve_admin(nodes.hosts[1], "127.0.0.1:0", tls=nodes.hosts[1].options.tls)
            monkeypatch.setenv("PYRAFT_ADMIN_LISTEN", admin.address.replace("127.0.0.1", "0.0.0.0"))
            done = await pyraft("status")
            assert (done.code != 0, "--secret-file" in done.err) == (True, True)
            monkeypatch.setenv("PYRAFT_SECRET", Secret.generate())
            done = await pyraft("status")
            assert (done.code, "not trusted" in done.err) == (1, True)
            assert (await pyraft("status", "--secret-file", file)).code == 0
            monkeypatch.setenv("PYRAFT_SECRET", "")
            assert "set, but empty" in (await pyraft("status")).err
            monkeypatch.delenv("PYRAFT_SECRET")
            monkeypatch.setenv("PYRAFT_SECRET_FILE", str(file))
            assert (await pyraft("backup", tmp_path / "backup")).code == 0
            await admin.close()

    run(scenario())


@pytest.mark.slow
def test_commands_accept_a_members_address_in_place_of_its_id(tmp_path, monkeypatch):
    monkeypatch.setattr(peers, "_FAREWELL_SECONDS", 0.0)  # a repetition comes after node 3 is no peer any more

    async def scenario():
        async with operated(tmp_path, "main") as nodes:
            at = nodes.addresses
            assert (await nodes.at(1, "transfer", at[2], "--json")).json["results"][0]["leader"] == 2
            assert "node 3 has a snapshot" in (await nodes.at(1, "snapshot", "--node", at[3])).out
            assert "node 3 leads nothing" in (await nodes.at(1, "drain", at[3])).out
            assert (await nodes.at(1, "drain", "--end", at[3].replace("127.0.0.1", "localhost"))).code == 0
            done = await nodes.at(1, "add", f"3={at[3]}", "--learner")
            assert (done.code, "`pyraft add 3 --learner`" in done.err) == (1, True), done
            assert "voters 1, 2, learners 3" in (await nodes.at(1, "add", at[3], "--learner")).out
            assert "voters 1, 2, 3" in (await nodes.at(1, "add", at[3])).out
            for command in ("transfer", "drain", "snapshot --node", "add", "add 9=a:1 --replace", "remove", "remove 2"):
                done = await nodes.at(1, *command.split(), "127.0.0.1:1")
                assert (done.code, f"3={at[3]}" in done.err) == (1, True), done
            assert "HOST:PORT" in (await nodes.at(1, "remove", "127.0.0.1")).err
            await nodes.stop(3)
            for outcome in ("done", "unchanged"):
                done = await nodes.at(1, "remove", at[3], "--json")
                assert (done.code, done.json["results"][0]["outcome"]) == (0, outcome)
                await until(lambda: not any(nodes.hosts[id].addresses_of(3).address for id in (1, 2)))
            assert nodes.group(1).members.ids == {1, 2}
            assert (await nodes.at(1, "remove", "127.0.0.1:1")).code == 1, "a typo is no repetition"
            await nodes.stop(2)
            assert (await nodes.at(1, "remove", at[3])).code == 3, "it may be a member by now"

    run(scenario())


@pytest.mark.slow
def test_commands_do_not_confuse_a_member_with_its_replacement_at_the_same_address(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", spare=1) as nodes:
            address = nodes.addresses[4] = nodes.addresses[3]
            await nodes.stop(3)
            shutil.rmtree(tmp_path / "3")
            replace = ("add", f"4={address}", "--replace", address, "--all")
            assert (done := await nodes.at(1, *replace, "--no-wait")).code == 0, done
            await until(lambda: nodes.group(1).members.ids >= {3, 4})
            done = await nodes.at(1, "remove", address)
            assert (done.code, "members 3 (down) and 4 (down)" in done.err) == (1, True), done
            await nodes.start(4, "main")
            for _ in range(2):
                assert (done := await nodes.at(1, *replace)).code == 0, done
                assert "voters 1, 2, 4" in done.out

    run(scenario())

"""`raftexample local --secure` with files that it cannot use, as on WSL's Windows drives."""

import pytest

from examples.raftexample.__main__ import main


@pytest.mark.slow
@pytest.mark.posix
def test_secure_cluster_ends_with_one_line_if_every_user_may_change_its_secrets(tmp_path, capsys):
    assert main(["ctl", "certs", str(tmp_path / "certs")]) == 0
    for file in (tmp_path / "certs").iterdir():
        file.chmod(0o777)
    capsys.readouterr()
    assert main(["local", "--secure", "--data-dir", str(tmp_path)]) == 1
    (line,) = "".join(capsys.readouterr()).splitlines()
    assert "(mode 0777)" in line
    assert "--data-dir on another file system" in line


@pytest.mark.parametrize(("directory", "named"), [(".", "operator.token"), ("file/data", "data")])
def test_cluster_ends_with_one_line_without_its_token_or_directory(tmp_path, capsys, directory, named):
    (tmp_path / "certs").mkdir()
    (tmp_path / "file").touch()
    assert main(["local", "--secure", "--data-dir", str(tmp_path / directory)]) == 1
    (line,) = "".join(capsys.readouterr()).splitlines()
    assert line.endswith(f"{named}'")

"""`raftexample local --secure` on a file system without permissions, such as WSL's Windows drives."""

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

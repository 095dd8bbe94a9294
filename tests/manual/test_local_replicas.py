"""Follow the console blocks of docs/deploying.md and their restore in docs/operating.md, in one shell on free ports."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from code_blocks import code_of
from test_manual_steps import DOCS, is_as_shown

from pyraft.processes import free_ports

END = "-- end of step --"


def with_ports(text, ports):
    """Replace both ways in which the page writes a port: 9021, and 902$1."""
    for stem, three in {"902": ports[:3], "802": ports[3:6], "912": ports[6:]}.items():
        words = sorted(map(str, three))  # replica 1 must have the address that sorts first
        text = text.replace(f":{stem}$1", f":$(echo {','.join(words)} | cut -d, -f$1)")
        for number, port in enumerate(words, 1):
            text = re.sub(rf":{stem}{number}\b", f":{port}", text)
    return text


def run_in_one_shell(commands, directory):
    """Return the output of each command. All must succeed."""
    script = "".join(f"{command}\necho {END}\n" for command in commands)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYRAFT_")}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with subprocess.Popen(
        ["bash", "-exc", script],
        cwd=directory,
        env=environment,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            output, _ = shell.communicate(timeout=180)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert shell.returncode == 0, output
    return output.split(END)[:-1]


@pytest.mark.long
def test_documented_commands_back_up_and_restore_three_local_replicas_with_the_documented_output(tmp_path):
    files = {name: code_of("docs/deploying.md", name) for name in ("replica.sh", "colour.py")}
    session = code_of("docs/deploying.md", "Start the local replicas")
    session += code_of("docs/operating.md", "Restore the local replicas")
    ports = free_ports(9)
    for name, code in files.items():
        (tmp_path / name).write_text(with_ports(code, ports))
    steps = [step.split("\n", 1) for step in re.split(r"^\$ ", with_ports(session, ports), flags=re.MULTILINE)[1:]]
    assert steps
    # The shipped script must work in this shell too, where the secret's path is relative.
    script = DOCS.parent / "examples" / "deploy" / "backup.sh"
    steps.insert(-2, (f"mkdir kept; sh '{script}' kept >&2; ls kept", "shop-...Z.backup"))
    outputs = run_in_one_shell([command for command, _ in steps], tmp_path)
    for (command, expected), output in zip(steps, outputs, strict=True):
        assert is_as_shown(output, expected), f"$ {command}\n{output}"

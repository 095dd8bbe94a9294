"""Follow the console blocks of docs/deploying.md and their restore in docs/operating.md, in one shell on free ports."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from code_blocks import blocks_in
from test_manual_steps import DOCS, is_as_shown

from pyraft.processes import free_ports

END = "-- end of step --"
RESTORE_HEADING = "Restore replicas with generated ids"


def with_free_ports(text):
    """Replace both ways in which the page writes a port: 9021, and 902$1."""
    ports = free_ports(9)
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
    _, rest = (DOCS / "operating.md").read_text().split(f"### {RESTORE_HEADING}\n")
    restore, _ = rest.split("\n##", 1)
    steps = []
    for block in blocks_in(with_free_ports((DOCS / "deploying.md").read_text() + restore)):
        if block.title:
            (tmp_path / block.title).write_text(block.code)
        elif block.language == "console":
            steps += [step.split("\n", 1) for step in re.split(r"^\$ ", block.code, flags=re.MULTILINE)[1:]]
    assert steps
    # The shipped script must work in this shell too, where the secret's path is relative.
    script = DOCS.parent / "examples" / "deploy" / "backup.sh"
    steps.insert(-2, (f"mkdir kept; sh '{script}' kept >&2; ls kept", "shop-...Z.backup"))
    outputs = run_in_one_shell([command for command, _ in steps], tmp_path)
    for (command, expected), output in zip(steps, outputs, strict=True):
        assert is_as_shown(output, expected), f"$ {command}\n{output}"

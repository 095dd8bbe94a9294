"""What a wheel installs, and what the build does when it cannot compile. .ci/compiled runs the README's install."""

import re
import subprocess
import sys
import zipfile

import pytest
from code_blocks import code_of
from installing import ROOT, build_wheel, copy_source, install

from pyraft.processes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.checkout]


def run(folder, command):
    return subprocess.run(f"env/bin/{command}".split(), cwd=folder, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """Built from the source distribution, on a machine without a C compiler."""
    return build_wheel(copy_source(tmp_path_factory.mktemp("source")), CC="no-such-compiler")


@pytest.fixture(scope="module")
def folder(wheel, tmp_path_factory):
    folder = tmp_path_factory.mktemp("installed")
    install(wheel, folder)
    return folder


def test_wheel_contains_exactly_the_library_packages_and_three_examples(wheel):
    with zipfile.ZipFile(wheel) as archive:
        found = {name for name in archive.namelist() if ".dist-info/" not in name}
    examples = "examples/own_loop examples/raftexample examples/shardkv"
    wanted = {
        f"{prefix}{path.relative_to(ROOT)}"
        for prefix, names in (("", "raftpb pyraft rafttest"), ("pyraft/", examples))
        for name in names.split()
        for path in (ROOT / name).rglob("*")
        if path.is_file() and path.suffix not in (".pyc", ".so")
    }
    assert found == wanted | {"pyraft/why_interpreted.txt"}


def test_wheel_description_has_the_readme_text_and_no_relative_links(wheel):
    with zipfile.ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith("/METADATA"))
        text = archive.read(name).decode()
    assert "Description-Content-Type: text/markdown" in text
    assert code_of("README.md", "From durable_node.py") in text
    links = re.findall(r"]\(([^)]*)\)", text)
    assert "https://github.com/etcd-io/raft" in links
    assert [link for link in links if not link.startswith(("https://", "#"))] == []


def test_install_without_a_c_compiler_is_interpreted_and_says_why(folder):
    said = run(folder, "python -m pyraft").stdout
    assert ", pure Python, " in said
    assert "there is no C compiler (no-such-compiler)" in said
    assert run(folder, "pyraft").stdout == said


@pytest.mark.parametrize("command", ["pyraft show", "rafttest replay", "rafttest sim-host", "shardkv local"])
def test_command_prints_its_help_with_no_extras_installed(folder, command):
    done = run(folder, f"{command} --help")
    assert (done.returncode, done.stdout.startswith(f"usage: {command}")) == (0, True), done


@pytest.mark.parametrize(
    ("command", "extra"),
    [
        ("raftexample local -n 3", "examples"),
        ("raftexample --id 1", "examples"),
        ("raftexample ctl status", "examples"),
        ("rafttest storage pyraft.host:open_sqlite", "test"),
        ("rafttest sim --dask 127.0.0.1:1", "dask"),
        ("shardkv local --http 1", "examples"),
        ("shardkv serve --id 1 --grpc 127.0.0.1:0", "grpc"),
        ("shardkv serve --id 1 --http 127.0.0.1:0", "examples"),
    ],
)
def test_command_that_lacks_an_optional_dependency_fails_with_a_one_line_pip_install_hint(folder, command, extra):
    done = run(folder, command)
    assert done.returncode != 0
    (line,) = done.stderr.splitlines()
    assert line.endswith(f"pip install 'pyraft-core[{extra}]'")
    assert [path.name for path in folder.iterdir()] == ["env"]


def test_shardkv_local_serves_without_the_extra_for_its_web_page(folder, tmp_path):
    port = free_ports(2)[0]
    command = f"{folder}/env/bin/shardkv local --hosts 1 --groups 1 --port {port} --peer-port {port + 1}".split()
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as local:
        try:
            assert "pyraft-core[examples]" in local.stdout.readline()
            assert any("1 nodes serve 1 groups" in line for line in local.stdout)
        finally:
            local.terminate()
            local.communicate()


@pytest.mark.extended
def test_c_compiler_failure_in_mid_build_gives_a_wheel_with_no_compiled_modules(tmp_path):
    compiler = tmp_path / "cc"
    # This fake compiler passes the build's compiler check and builds the first module, and then fails.
    compiler.write_text(
        '#!/bin/sh\ncase "$*" in *enums.c*) exit 4 ;; esac\n'
        'while [ $# -gt 0 ]; do [ "$1" != -o ] || echo nonsense > "$2"; shift; done\n'
    )
    compiler.chmod(0o755)
    wheel = build_wheel(copy_source(tmp_path / "source"), "--wheel", CC=str(compiler), LDSHARED=str(compiler))
    packages = install(wheel, tmp_path)
    assert [*packages.glob("pyraft*.so"), *packages.glob("pyraft/**/*.so"), *packages.glob("raftpb/*.so")] == []
    said = run(tmp_path, "pyraft").stdout
    assert "The core is interpreted: compiling failed: " in said
    assert str(compiler) in said


def test_mypyc_error_falls_back_to_pure_python_unless_pyraft_compile_is_1(tmp_path):
    source = copy_source(tmp_path / "source")
    (source / "pyraft" / "core" / "quota.py").write_text("def (")
    with pytest.raises(RuntimeError, match=r"quota\.py"):
        build_wheel(source, "--wheel", PYRAFT_COMPILE="1")
    (source / "build" / "lib" / "pyraft").mkdir(parents=True)
    (source / "build" / "lib" / "pyraft" / "stale.so").touch()
    with zipfile.ZipFile(build_wheel(source, "--wheel")) as archive:
        assert archive.read("pyraft/why_interpreted.txt").startswith(b"preparing the compilation failed: ")
        assert [name for name in archive.namelist() if name.endswith(".so")] == []


def test_install_smoke_script_passes_in_the_development_environment(tmp_path):
    command = [sys.executable, ROOT / "tests/project/three_uses.py", ROOT / "tests/traces"]
    loop = code_of("docs/own-loop.md", "loop.py")
    done = subprocess.run(command, input=loop, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("kept the value\n")

"""Reading snapshot archives: malformed contents with valid checksums raise typed errors and take little memory."""

from __future__ import annotations

import io
import tarfile

import fuzz_parsers
import pytest

from pyraft.host.snapshots.archive import Archive, ArchiveError


@pytest.fixture(scope="module")
def samples(tmp_path_factory):
    return fuzz_parsers.samples(tmp_path_factory.mktemp("fuzz") / "data")


def header(name, type, size=0):
    info = tarfile.TarInfo(name)
    info.type, info.size = type, size
    return info.tobuf(tarfile.GNU_FORMAT)


@pytest.mark.slow
@pytest.mark.parametrize(
    "inserted",
    [
        pytest.param(header("host", tarfile.SYMTYPE), id="a symbolic link"),
        pytest.param(header("host", tarfile.LNKTYPE), id="a hard link"),
        pytest.param(header("host", tarfile.GNUTYPE_SPARSE), id="a sparse file"),
        pytest.param(header("host", tarfile.REGTYPE, -512), id="a negative size"),
        pytest.param(header("name", tarfile.GNUTYPE_LONGNAME, 1 << 30), id="a name of 1 GiB"),
        pytest.param(header("pax", tarfile.XHDTYPE, 1 << 30), id="attributes of 1 GiB"),
        pytest.param(header("name", tarfile.GNUTYPE_LONGNAME) * 2000, id="names without end"),
    ],
)
def test_unsupported_or_oversized_tar_header_is_refused_early(samples, inserted):
    (archive,) = samples["archives"][1]
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        at = tar.getmember("host").offset
    source = io.BytesIO(archive[:at] + inserted + archive[at:] + bytes(4 << 20))
    with pytest.raises(ArchiveError):
        list(Archive(source).blocks())
    assert source.tell() < 2 << 20


def test_an_archive_that_tar_has_packed_again_is_read(samples):
    (archive,) = samples["archives"][1]
    again = io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(archive)) as old, tarfile.open(fileobj=again, mode="w") as new:
        for info in old:
            info.mtime = 1.5  # this takes an extended header
            new.addfile(info, old.extractfile(info))
    again.seek(0)
    assert list(Archive(again).blocks()) == list(Archive(io.BytesIO(archive)).blocks())


@pytest.mark.slow
def test_every_fuzz_target_runs_its_seed_inputs_without_an_error(samples):
    for target, inputs in samples.values():
        assert inputs
        for data in inputs:
            target(data)

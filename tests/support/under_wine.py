"""Brings Wine closer to Windows. `.ci/windows` installs this file as `sitecustomize.py`, so every process runs it.

It hides what Wine 8 lacks, and enforces four rules for files that Wine lets pass:

- A directory cannot be renamed or removed while a file in it is open.
- The name of a deleted file cannot be used until the file is closed.
- A virus scanner may have any file open for a moment. So each rename and deletion of the library fails once.
- A path has at most 259 characters.

The first two rules see only the open files of this process.
"""

import _winapi
import ctypes
import functools
import os
import struct
import sys
from ctypes.wintypes import HANDLE
from urllib.parse import unquote, urlsplit

# The standard library has another way for each of these.
sys.modules["_wmi"] = None
vars(_winapi).pop("CopyFile2", None)

PATH_NOT_FOUND, ACCESS_DENIED, SHARING_VIOLATION, DIRECTORY_NOT_EMPTY = 3, 5, 32, 145
MAX_PATH = 259
FILE_TYPE_DISK = 1
OBJECT_NAME_INFORMATION = 1
SYSTEM_EXTENDED_HANDLE_INFORMATION = 64
HANDLE_ENTRY = struct.Struct("8xQQ16x")
"""The process id and the handle of a SYSTEM_HANDLE_TABLE_ENTRY_INFO_EX."""

FORWARDING_MODULES = (__name__, "rafttest.loop_sim.patches", "rafttest.loop_sim.file_calls")
"""These pass on the calls of others."""

kernel, ntdll = ctypes.WinDLL("kernel32"), ctypes.WinDLL("ntdll")
kernel.GetFileType.argtypes = (HANDLE,)

handles_of_deleted = {}
"""For each path that was deleted while it was open, the handles that had it open."""
scanned = set()
"""The paths whose rename or deletion has just failed because of the scanner."""


def refusal(code, path):
    return OSError(0, f"refused by a rule of {__file__}", path, code)


def normalized(path):
    return os.path.normcase(os.path.abspath(os.fsdecode(path)))


def path_of(handle):
    """Return the path of an open file, or "" for any other handle. Wine's GetFinalPathNameByHandle fails if long."""
    answer = ctypes.create_string_buffer(4096)
    if kernel.GetFileType(handle) == FILE_TYPE_DISK:
        ntdll.NtQueryObject(HANDLE(handle), OBJECT_NAME_INFORMATION, answer, len(answer), None)
    (length,) = struct.unpack_from("H", answer)  # A UNICODE_STRING of 16 bytes, and then its text.
    return os.path.normcase(answer[16 : 16 + length].decode("utf-16-le").removeprefix("\\??\\"))


def open_files():
    """Return the paths that this process has open, by handle. That includes those of SQLite."""
    table = ctypes.create_string_buffer(1 << 16)
    while ntdll.NtQuerySystemInformation(SYSTEM_EXTENDED_HANDLE_INFORMATION, table, len(table), None):
        assert len(table) < 1 << 26, "Wine does not list the handles"
        table = ctypes.create_string_buffer(4 * len(table))
    (count,) = struct.unpack_from("Q", table)
    entries = HANDLE_ENTRY.iter_unpack(table[16 : 16 + count * HANDLE_ENTRY.size])
    return {handle: path_of(handle) for process, handle in entries if process == os.getpid()}


def check_name(path, new_handle=None):
    if len(path) > MAX_PATH and not path.startswith("\\\\?\\"):
        raise refusal(PATH_NOT_FOUND, path)
    if any(handle != new_handle and path_of(handle) == path for handle in handles_of_deleted.get(path, ())):
        raise refusal(ACCESS_DENIED, path)
    handles_of_deleted.pop(path, None)


def check_opening(event, arguments):
    if event == "sqlite3.connect" and str(arguments[0]).startswith("file:"):
        check_name(normalized(unquote(urlsplit(str(arguments[0])).path)))
    elif event in ("open", "os.mkdir", "sqlite3.connect") and not isinstance(arguments[0], int):
        check_name(normalized(arguments[0]))
    elif event == "msvcrt.open_osfhandle":  # The first event of a file that was opened with CreateFileW.
        handle = arguments[0]
        try:
            check_name(path_of(handle), handle)
        except OSError:
            _winapi.CloseHandle(handle)
            raise


def is_called_by_the_library():
    frame = sys._getframe()
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module not in FORWARDING_MODULES and module.partition(".")[0] not in ("os", "pathlib", "shutil"):
            return module.startswith(("pyraft.", "rafttest.")) and not module.startswith("pyraft.examples.")
        frame = frame.f_back
    return False


def check_change(path, code_for_directory):
    """Raise what Windows may raise if `path` is renamed or deleted now."""
    if os.path.isdir(path) and any(file.startswith(path + os.sep) for file in open_files().values()):
        raise refusal(code_for_directory, path)
    if os.path.lexists(path) and is_called_by_the_library():
        if path not in scanned:
            scanned.add(path)
            raise refusal(SHARING_VIOLATION, path)
        scanned.discard(path)


def strict_rename(rename):
    @functools.wraps(rename)
    def checked(src, dst, **options):
        check_name(normalized(dst))
        check_change(normalized(src), ACCESS_DENIED)
        rename(src, dst, **options)

    return checked


def strict_deletion(delete):
    @functools.wraps(delete)
    def checked(path, **options):
        name = normalized(path)
        check_change(name, DIRECTORY_NOT_EMPTY)
        delete(path, **options)
        if os.path.lexists(path):  # Wine too keeps the name while the file is open, but lets it be used.
            handles_of_deleted[name] = [handle for handle, file in open_files().items() if file == name]

    return checked


sys.addaudithook(check_opening)
os.rename, os.replace = map(strict_rename, (os.rename, os.replace))
os.remove, os.unlink, os.rmdir = map(strict_deletion, (os.remove, os.unlink, os.rmdir))

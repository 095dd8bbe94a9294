"""`pyraft.user_input` reads files in common encodings, and values with stray spaces or quotes."""

import argparse
import pickle
from pathlib import Path

import pytest

from pyraft.user_input import (
    InputError,
    argument,
    as_path,
    decode_text,
    parse_json,
    parse_toml,
    printable,
    quoted,
    read_lines,
    read_text,
    typed_choice,
    typed_list,
    typed_path,
)

TEXT = "# grün 🙂\n\nkey = 1\u2028\n"


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_file_reads_as_the_same_text_with_any_utf_encoding_bom_or_line_ending(tmp_path, encoding, mark, end):
    file = tmp_path / "file"
    file.write_bytes((mark + TEXT.replace("\n", end)).encode(encoding))
    assert read_text(file) == TEXT
    assert list(read_lines(str(file))) == ["# grün 🙂", "", "key = 1\u2028"]


def test_decode_text_strips_only_the_first_bom_and_converts_all_line_ends():
    assert decode_text("\ufeffa\r\nb\ufeff\rc\r".encode()) == "a\nb\ufeff\nc\n"
    assert decode_text(b"") == ""


@pytest.mark.parametrize("short", range(1, 8))
def test_read_lines_handles_characters_and_line_ends_split_across_read_blocks(tmp_path, short):
    first = "x" * (2**20 - short)
    (tmp_path / "file").write_bytes(f"{first}ü\r\nsecond\r\nlast".encode())
    assert list(read_lines(tmp_path / "file")) == [f"{first}ü", "second", "last"]


@pytest.mark.parametrize("limit", [5, 2**20 + 5])
@pytest.mark.parametrize("end", ["", "\nmore"])
def test_read_lines_refuses_only_a_line_beyond_its_limit(tmp_path, limit, end):
    (file := tmp_path / "file").write_text(f"a\n{'x' * limit}{end}")
    assert list(read_lines(file, limit))[1] == "x" * limit
    with pytest.raises(InputError, match=f"file, line 2: longer than {limit - 1:,} characters"):
        list(read_lines(file, limit - 1))


@pytest.mark.parametrize("text", ['{"a": 1, "b": 2, "b": 2}', '[{"a": {"b": 1, "\\u0062": 2}}]'])
def test_json_object_that_repeats_a_name_is_refused(text):
    with pytest.raises(InputError, match="repeats the name 'b'"):
        parse_json(text)


@pytest.mark.parametrize("text", ["-", " -\r", '"-"'])
def test_dash_is_no_path(text):
    with pytest.raises(InputError, match=r"write \./-"):
        typed_path(text)


@pytest.mark.parametrize("appended", ["utf-16-le", "utf-16", "utf-32-be"])
def test_file_to_which_another_encoding_was_appended_is_refused_at_that_line(tmp_path, appended):
    (file := tmp_path / "file").write_bytes(b"line\n" * 5000 + "more\r\n".encode(appended))
    for read in (read_text, lambda path: list(read_lines(path))):
        with pytest.raises(InputError, match=r"file, line 5001: .*file as UTF-8"):
            read(file)


def test_error_for_an_unreadable_file_names_the_file_line_and_cause(tmp_path):
    file = tmp_path / "file"
    with pytest.raises(InputError, match="file: No such file"):
        read_text(file)
    file.write_bytes("a\r\nb\r\ngrün".encode("cp1252"))
    with pytest.raises(InputError, match="file, line 3: not UTF-8: byte 0xfc; save the file as UTF-8") as caught:
        list(read_lines(file))
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    with pytest.raises(InputError, match="larger than 5 bytes"):
        read_text(file, 5)
    with pytest.raises(InputError, match="not UTF-16-LE"):
        decode_text("abc".encode("utf-16-le")[:-1])


@pytest.mark.parametrize("depth", [101, 100_000])
@pytest.mark.parametrize(
    ("parse", "make"),
    [
        (parse_json, lambda depth: "[" * depth + "]" * depth),
        (parse_json, lambda depth: '{"a":' * depth + "1" + "}" * depth),
        (parse_toml, lambda depth: "a = " + "[" * depth + "]" * depth),
        (parse_toml, lambda depth: "a." * depth + "a = 1"),
        (parse_toml, lambda depth: "[" + "a." * depth + "a]"),
        (parse_toml, lambda depth: "a = {" + "a." * depth + "a = 1}"),
    ],
)
def test_json_or_toml_nested_over_100_levels_deep_raises_input_error(parse, make, depth):
    assert parse(make(50), "file")
    with pytest.raises(InputError, match="file: nested more than 100 levels deep"):
        parse(make(depth), "file")


def test_invalid_json_or_toml_is_refused_with_its_line_number():
    assert parse_json('{"a": "ü"}'.encode("utf-16")) == {"a": "ü"}
    with pytest.raises(InputError, match="file, line 7: not JSON"):
        parse_json("{", "file", 7)
    with pytest.raises(InputError, match="too many digits"):
        parse_json("1" * 5000)
    with pytest.raises(InputError, match=r"file: not TOML.*line 2"):
        parse_toml("a = 1\nb = \n", "file")


@pytest.mark.parametrize("text", ["a,b", " a , b\r", "a,b,", '"a, b"', '"a", "b"', "a\r\nb\r\n", "\ufeffa,\u00a0b"])
def test_typed_list_ignores_spaces_quotes_boms_and_trailing_separators(text):
    assert typed_list(text) == ["a", "b"]


def test_typed_choice_ignores_case_and_spaces_and_refuses_unknown_values():
    assert typed_choice(" SQLite\r", ["sqlite", "segments"]) == "sqlite"
    assert typed_choice("A", ["a", "A"]) == "A"
    with pytest.raises(argparse.ArgumentTypeError, match="expected one of a, b, got 'c'"):
        argument(typed_choice, "ab")("c")


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return tmp_path / "home"


@pytest.mark.parametrize("text", ["~/raft", "~/raft ", "~/raft\r", '"~/raft"'])
def test_typed_path_is_cleaned_and_expanded_unless_the_literal_path_holds_data(home, caplog, text):
    Path(text).mkdir(parents=True)
    assert typed_path(text) == home / "raft"
    assert not caplog.records
    Path(text, "log").touch()
    assert typed_path(text) == Path(text)
    (warning,) = caplog.messages
    assert "holds data" in warning
    assert warning.isprintable()


def test_as_path_expands_a_tilde_only_in_strings_and_refuses_invalid_paths(home):
    assert as_path("~/a b") == home / "a b"
    assert as_path(Path("~/a ")) == Path("~/a ")
    with pytest.raises(TypeError, match="data_dir is 7"):
        as_path(7, "data_dir")
    for text in ("", " \r", "a\0"):
        with pytest.raises(InputError, match="data_dir: expected a path"):
            as_path(text, "data_dir")


def test_printable_and_quoted_escape_control_characters_and_truncate_long_text():
    assert printable("grün 日本\n\x1b[31m\x9b\u202e\udcff") == r"grün 日本\n\x1b[31m\x9b\u202e\udcff"
    assert printable(b"a\xff\r") == r"a\xff\r"
    assert [printable("a" * count, 5) for count in (5, 6)] == ["aaaaa", "aa..."]
    assert quoted("a\n" * 9, 2) == r"'a\n'..."

"""Values in the commands that pyraft prints are quoted or left out, so that a shell does not interpret them."""

import sys

import pytest

from pyraft.host import __main__ as offline
from pyraft.host.survivors import Choice
from pyraft.util.command import can_be_pasted, shell_lines, shell_word_or, what_is_missing


@pytest.fixture
def windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")


@pytest.mark.parametrize("text", ['a"b', "a\u201db", "%OS%", "!OS!", "$x", "$(x)", "a`n", "a b\\", "a\nb"])
def test_word_that_a_windows_shell_would_alter_is_replaced_by_a_placeholder(windows, text):
    assert shell_word_or(text, "NAME") == "NAME"


@pytest.mark.parametrize("text", ["a & b", "5%", "now!", r"\\server\d$\logs", "C:\\", "ключ"])
def test_ordinary_words_count_as_safe_to_paste_on_windows(windows, text):
    assert can_be_pasted(text)


def test_command_is_unsafe_to_paste_on_windows_if_a_percent_variable_spans_two_arguments(windows):
    assert not can_be_pasted("%OS:", "b%")


def test_environment_value_cannot_break_out_of_its_quotes_on_windows(windows):
    assert "other" not in "".join(shell_lines({"A": '"&other'}))
    assert shell_lines({"A": "a\u2019b"})[-1].endswith("'a\u2019\u2019b'")


def test_pip_install_hint_uses_double_quotes_on_windows(windows):
    assert what_is_missing(ModuleNotFoundError(name="grpc")).endswith('"pyraft-core[grpc]"')


@pytest.mark.parametrize(("group", "is_printed"), [("a b", True), ("a\tb", False)])
def test_recovery_advice_includes_a_pyraft_recover_command_only_if_the_group_name_needs_no_escaping(
    group, is_printed, tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(offline, "has_drawn_id", lambda _: False)
    offline._advise(Choice(group, tmp_path, 1, 9, 2, (1, 2, 3), False, False))
    assert ("pyraft recover" in capsys.readouterr().out) == is_printed

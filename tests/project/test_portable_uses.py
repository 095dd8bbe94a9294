"""Which tracebacks `portable_uses.py` accepts."""

import textwrap

import pytest
from portable_uses import without_resets

RESET = """Traceback (most recent call last):
  File "asyncio/events.py", line 88, in _run
    self._context.run(self._callback, *self._args)
  File "asyncio/proactor_events.py", line 165, in _call_connection_lost
    self._sock.shutdown(socket.SHUT_RDWR)
ConnectionResetError: [WinError 10054] closed by the remote host
"""


@pytest.mark.parametrize("prefix", ["", "2 | "])
@pytest.mark.parametrize("change", [("proactor_events", "ours"), ("ConnectionReset", "Attribute")])
def test_process_output_filter_removes_asyncios_connection_reset_traceback_and_keeps_other_tracebacks(prefix, change):
    other = RESET.replace(*change)
    assert without_resets(textwrap.indent(RESET + other + RESET, prefix)).strip() == other.strip()

"""Tests the shared test helpers that read Markdown code blocks and wait for conditions."""

import asyncio
from functools import partial

import pytest
from code_blocks import Block, blocks_in, code_of
from virtual_time import run
from waiting import blocking_until, until

PAGE = """
# First

~~~python title="a.py"
# no heading
~~~

1. In a list:

   ```sh
   ls
   ```

## Second

```python title="a.py (continued)"
more
```
"""


def test_parsed_code_blocks_have_their_language_title_and_heading():
    assert blocks_in(PAGE, "sh") == [Block("sh", "", False, "First", "ls\n")]
    assert blocks_in(PAGE)[2:] == [Block("python", "a.py", True, "Second", "more\n")]


def test_documented_command_is_expected_to_fail_only_if_its_page_marks_it_as_failing():
    marked, later = blocks_in("<!-- fails: false -->\n\n" + "```console\n$ true\n$ false\n```\n" * 2)
    assert (marked.must_fail("true"), marked.must_fail("false"), later.must_fail("false")) == (False, True, False)


def test_code_of_returns_a_markdown_block_by_title_and_raises_for_a_missing_or_duplicate_title(tmp_path):
    page = tmp_path / "page.md"
    page.write_text(PAGE)
    assert code_of(page, "a.py") == "# no heading\nmore\n"
    page.write_text(PAGE * 2)
    for title in ("a.py", "b.py"):
        with pytest.raises(LookupError, match=title):
            code_of(page, title)


def virtual_until(condition, **options):
    return run(until(condition, **options))


@pytest.mark.parametrize("wait", [virtual_until, blocking_until])
def test_polling_helpers_return_the_first_truthy_result_or_raise_on_an_error_or_timeout(wait):
    def time_out():
        raise TimeoutError

    assert wait(partial(next, iter([None, 0, "there"]))) == "there"
    with pytest.raises(TimeoutError):
        wait(lambda: False, check=time_out)
    with pytest.raises(AssertionError, match="the reason"):
        wait(lambda: False, seconds=0, explain=lambda: "the reason")


def test_until_awaits_an_async_condition_and_times_out_if_it_hangs():
    assert virtual_until(lambda: asyncio.sleep(60, "there")) == "there"
    with pytest.raises(AssertionError):
        virtual_until(asyncio.Event().wait)

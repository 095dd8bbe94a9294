"""A check of a storage has a deadline only if its caller has set one, whichever profile Hypothesis has loaded."""

from datetime import timedelta

import pytest
from hypothesis import Phase, currently_in_test_context, settings
from wrong_storages import SavedMemory

from rafttest.storage import check_storage

pytestmark = pytest.mark.slow

LEAST = {"max_examples": 1, "stateful_step_count": 1, "phases": [Phase.generate], "database": None}


@pytest.fixture(autouse=True)
def profile_with_a_deadline():
    before = settings.get_current_profile_name()
    settings.register_profile("hurried", deadline=100, **LEAST)
    settings.load_profile("hurried")
    yield
    settings.load_profile(before)


def deadlines_in_a_check(options):
    deadlines = set()

    def make():
        if currently_in_test_context():
            deadlines.add(settings().deadline)
        return SavedMemory()

    check_storage(make, options)
    return deadlines


def test_deadline_of_the_loaded_profile_is_dropped():
    assert deadlines_in_a_check(None) == deadlines_in_a_check(settings(max_examples=2)) == {None}


def test_settings_that_were_made_before_a_profile_was_loaded_have_no_deadline():
    assert deadlines_in_a_check(settings(settings.get_profile("default"), **LEAST)) == {None}


def test_deadline_of_the_caller_holds_even_if_it_equals_that_of_the_profile():
    settings.register_profile("patient", deadline=60_000)
    settings.load_profile("patient")
    assert deadlines_in_a_check(settings(deadline=60_000)) == {timedelta(minutes=1)}

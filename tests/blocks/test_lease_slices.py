"""Each step of the lease clock does a bounded amount of work."""

from pyraft.blocks import Leases


def test_a_burst_of_new_leases_is_processed_in_bounded_batches_without_delaying_their_expiry():
    leases = Leases(at_once=10)
    for number in range(25):
        leases.grant(str(number), 100)
    behind = [(leases.step(10), leases.is_behind())[1] for _ in range(4)]
    assert behind == [False, True, True, False]
    assert {leases.left(str(number)) for number in range(25)} == {70}

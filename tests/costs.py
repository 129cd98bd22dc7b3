"""Comparisons of processor time. A bound in seconds would depend on the machine and on what else runs there."""

import time

SIZE_FACTOR = 8
# Linear work grows by 8, and quadratic work by 64.
GROWTH_MAX = 24
# Shorter times are mostly noise, and no input that takes so little is a problem.
NEGLIGIBLE_S = 0.01


def processor_s(work):
    began_s = time.thread_time()
    work()
    return time.thread_time() - began_s


def assert_within(factor, work, reference, what):
    """Assert that some work costs at most a multiple of a reference.

    A first import, a garbage collection or a busy neighbour can slow a run, so the fastest of three counts.
    That holds for the reference too: it is short, and one slow run of it would excuse any work.
    """
    for _ in range(3):
        spent_s = processor_s(work)
        if spent_s < NEGLIGIBLE_S:
            return
        reference_s = min(processor_s(reference) for _ in range(3))
        if spent_s < factor * reference_s:
            return
    raise AssertionError(f"{what} took {spent_s / reference_s:.0f} times as long; the limit is {factor:.0f}")


def assert_linear(read, input_of, size):
    """Assert that an input of some size costs not much more for each byte than one of an eighth of that size."""
    small, large = input_of(size // SIZE_FACTOR), input_of(size)
    what = f"{SIZE_FACTOR} times as much of the input {small[:200]!r}"
    assert_within(GROWTH_MAX, lambda: read(large), lambda: read(small), what)

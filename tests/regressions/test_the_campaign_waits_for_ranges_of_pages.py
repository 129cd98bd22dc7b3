"""The last check of collections in ranges waits for a range that recovers, but reports one that does not."""

import asyncio
import random

import pytest

from quorate.base.common.keys import PAGES
from quorate.kernel.errors import Unreachable
from quorate.lab.campaigns.exercises import ATTEMPT_TIMEOUT_S
from quorate.lab.campaigns.options import Failed
from quorate.lab.campaigns.paged_collections import TINY_PAGES
from quorate.lab.campaigns.ranges.collections import RangeCollections
from tests.sim.test_ranges import Bed, simulated

pytestmark = pytest.mark.slow


async def _finish(bed: Bed, delays_s: list[float], *, is_refused: bool = False) -> None:
    """Write collections and check them. Each read of pages in the check uses up one delay, and may then fail."""
    part, address = bed.parts()[0], bed.cluster.address_of(0)
    part.shared.page_limits = TINY_PAGES
    client = RangeCollections(bed.env, random.Random(1))
    connection = await client.connect(address)
    for _ in range(10):
        await client.step(connection)
    get = part.gateway.get

    async def delayed_get(request):
        if delays_s and request.keys[0].startswith(PAGES[0]):
            await asyncio.sleep(delays_s.pop())
            if is_refused:
                raise Unreachable("the range has no leader")
        return await get(request)

    part.gateway.get = delayed_get
    await client.finish(address)
    assert not delays_s


@pytest.mark.parametrize("is_refused", [False, True])
@simulated(prefix="")
async def test_pages_that_are_served_late_pass(bed: Bed, *, is_refused: bool) -> None:
    await _finish(bed, [1.5 * ATTEMPT_TIMEOUT_S], is_refused=is_refused)


@simulated(prefix="")
async def test_one_request_that_hangs_fails(bed: Bed) -> None:
    with pytest.raises(Failed, match="does not serve paged collections"):
        await _finish(bed, [3_600])


@simulated(prefix="")
async def test_pages_that_stay_unreachable_fail(bed: Bed) -> None:
    with pytest.raises(Failed, match="does not serve paged collections"):
        await _finish(bed, [1.5] * 100, is_refused=True)

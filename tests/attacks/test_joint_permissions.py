"""Permissions apply to each part of a joint commit."""

import pytest

from quorate.kernel.errors import Denied


def test_a_user_commits_only_its_own_keys(secured):
    @secured(keyspaces={"shop": {"placement": {"by": "range"}, "prefix": "s:"}})
    async def _(site):
        await site.user("+@read +@write ~own* ~s:own*")
        async with site.client() as db:
            for plain, inner in [("own", "other"), ("other", "own"), ("s:other", "own"), ("own", "own")]:
                tx = db.transaction()
                tx.put(plain, 1)
                tx.tx_in("shop").put(inner, 1)
                if plain == inner:
                    await tx.commit()
                    continue
                with pytest.raises(Denied):
                    await tx.commit()
                assert [await db.get("own"), await db.get("s:own")] == [None, None]
            assert [await db.get("own"), await db.get("s:own")] == [b"1", b"1"]

"""Merges leaderless copies from snapshots into a running cluster by sending all cells to every member."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from rich.console import Console

from quorate.api.asynchronous import connect
from quorate.kernel.errors import QuorateError, UsageError
from quorate.node.backups.scratch import DiskMap
from quorate.node.backups.stopped import open_saved
from quorate.node.server import join_known

BATCH_BYTES: Final = 256 << 10
PIECE_BYTES: Final = 1 << 20
"""The Redis port accepts arguments of 2 MiB in every format."""
CELL_BYTES_MAX: Final = 24 << 20
"""The Redis port accepts requests of up to 32 MiB."""
TIMEOUT_S: Final = 10.0


def join_snapshots(
    files: Sequence[Path],
    at: str,
    names: Sequence[str],
    console: Console,
    *,
    access: Mapping[str, Any],
    key: str | Path | None = None,
) -> bool:
    """Merge leaderless keyspaces from snapshots into a running cluster; return whether every member took its part.

    Args:
        files: Snapshots of different nodes of one cluster, which may be another cluster.
        at: Redis addresses of any members, separated by commas.
        names: The keyspaces to merge; empty for all in the files.
        console: Receives the report.
        access: Login arguments for `connect`.
        key: The key file of encrypted snapshots.

    Raises:
        Corrupt: A file is damaged; nothing was merged.
        UsageError: The files do not belong together, or do not contain such a keyspace.
        Refused: The files do not say which conflict rule a keyspace uses.
    """
    with open_saved(files, key) as saved:
        shares = saved.shares
        missing = sorted({*names} - {*shares})
        if missing or not shares:
            raise UsageError(f"the files contain no leaderless keyspace {' '.join(missing)}".rstrip())
        joined = {one: join_known(shares[one], saved.share_pieces(one), DiskMap()) for one in sorted(names or shares)}
    rules = {name: shares[name][0].rule for name in joined}
    return asyncio.run(_join_all(joined, rules, at, console, access))


def member_addresses(members: Sequence[Mapping[bytes, Any]]) -> dict[int, str]:
    """Return node → Redis address from the reply to MEMBERS, without edge nodes and spares. Raise UsageError."""
    found = dict(
        sorted(
            (int(one[b"node"]), one[b"redis"].decode()) for one in members if one[b"part"] not in (b"edge", b"spare")
        )
    )
    if unknown := [node for node, address in found.items() if address == "?"]:
        raise UsageError(f"the Redis addresses of nodes {unknown} are not known; add a [redis] table. Nothing was done")
    return found


async def _join_all(
    joined: Mapping[str, Mapping[bytes, bytes]],
    rules: Mapping[str, str],
    at: str,
    console: Console,
    access: Mapping[str, Any],
) -> bool:
    async with connect(f"quorate://{at}", timeout=TIMEOUT_S, **access) as database:
        members = member_addresses(await database.executor.admin([b"MEMBERS"]))
    is_whole = True
    for name, cells in joined.items():
        large = [key for key, cell in cells.items() if len(cell) > CELL_BYTES_MAX]
        if large:
            is_whole = False
            console.print(f"keyspace {name}: {len(large)} cells are too large to send", soft_wrap=True)
        for node, address in members.items():
            line = f"keyspace {name}, node {node}: "
            try:
                held, changed = await _join_one(address, name, rules[name], cells, access)
            except QuorateError as cause:
                is_whole = False
                console.print(f"{line}{cause}", highlight=False, markup=False, soft_wrap=True)
                continue
            console.print(f"{line}{held:,} of {len(cells):,} cells belong to it, {changed:,} changed", soft_wrap=True)
    return is_whole


async def _join_one(
    address: str, name: str, rule: str, cells: Mapping[bytes, bytes], access: Mapping[str, Any]
) -> tuple[int, int]:
    """Send all cells to one member; return how many belong to it and how many changed. Idempotent."""
    held = changed = 0
    async with connect(f"quorate://{address}", timeout=TIMEOUT_S, **access) as database:
        for batch in batches(cells):
            reply = await database.executor.admin([b"ABSORB", name.encode(), rule.encode(), *batch])
            held, changed = held + int(reply[b"held"]), changed + int(reply[b"changed"])
    return held, changed


def batches(cells: Mapping[bytes, bytes]) -> Iterator[list[bytes]]:
    """Yield cells in batches, as arguments of ABSORB: (key, piece count, pieces)*."""
    batch: list[bytes] = []
    batch_bytes = 0
    for key, cell in cells.items():
        if len(cell) > CELL_BYTES_MAX:
            continue
        pieces = [cell[start : start + PIECE_BYTES] for start in range(0, len(cell), PIECE_BYTES)]
        batch += [key, str(len(pieces)).encode(), *pieces]
        batch_bytes += len(key) + len(cell)
        if batch_bytes >= BATCH_BYTES:
            yield batch
            batch, batch_bytes = [], 0
    if batch:
        yield batch

"""The command that copies an object into a file, and the options with which it and gateways share chunks."""

import asyncio
import ipaddress
import signal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from quorate.base.env import Address
from quorate.cli.access import Access, for_servers
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.services import objects
    from quorate.services.objects.peers import ShareAt

PEERS_DEFAULT: Final = "quorate-chunks"
ShareOption = Annotated[
    str, typer.Option(help="Share chunks with peers, which reach this process at ip:port; port 0 takes a free one.")
]
PeersOption = Annotated[str, typer.Option(help="The service under which the peers of --share register.")]


def parse_share(share: str, peers: str) -> "ShareAt | None":
    """Return what the options say; None if chunks are not shared."""
    from quorate.services import check_label
    from quorate.services.objects.peers import ShareAt

    if not share:
        if peers != PEERS_DEFAULT:
            raise UsageError("--peers needs --share")
        return None
    host, _, port = share.rpartition(":")
    problem = f"--share must be ip:port, with an IP address at which peers reach this machine, got {share!r}"
    try:
        ip = ipaddress.ip_address(host.strip("[]"))
        number = int(port)
    except ValueError:
        raise UsageError(problem) from None
    if ip.is_unspecified or not 0 <= number <= 65_535:
        raise UsageError(problem)
    return ShareAt(check_label(peers, "--peers"), Address(str(ip), number))


@for_servers
def fetch(
    access: Access,
    source: Annotated[str, typer.Argument(metavar="BUCKET/NAME", help="The object.")],
    file: Annotated[Path, typer.Argument(help="The file to write or replace.")],
    share: ShareOption = "",
    peers: PeersOption = PEERS_DEFAULT,
    linger: Annotated[
        int, typer.Option(help="With --share, end when no peer has asked for this many seconds.", min=0, max=86_400)
    ] = 10,
) -> None:
    """Copy an object into a file. With --share, many machines get it mostly from each other."""
    from quorate.services.objects.fetching import fetch_file

    bucket, _, name = source.partition("/")
    if not bucket or not name:
        raise UsageError(f"expected BUCKET/NAME, got {source!r}")
    share_at = parse_share(share, peers)

    def report(info: "objects.ObjectInfo", shared_bytes: int) -> None:
        echo(f"{file}: {info.size_bytes:,} bytes, {shared_bytes:,} from peers, SHA-256 {info.sha256}")

    async def run() -> None:
        async with access.connect() as db:
            work = fetch_file(db.objects(bucket), name, file, share_at=share_at, linger_s=linger, on_done=report)
            task = db.spawn(work, "fetch")
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
            await task

    try:
        asyncio.run(run())
    except asyncio.CancelledError:
        raise typer.Exit(128 + signal.SIGTERM) from None
    except OSError as cause:
        raise UsageError(f"cannot fetch {source} into {file}: {cause.strerror or cause}") from cause

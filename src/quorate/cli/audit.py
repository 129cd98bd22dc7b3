"""The audit log, and the keys of protocols that tolerate Byzantine nodes."""

import json
import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.output import echo
from quorate.kernel import NodeId
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.base.common.audit import AuditRecord
    from quorate.services import Client


app = typer.Typer(help="An audit log that several organisations share.", no_args_is_help=True)
keys = typer.Typer(help="Make keys for protocols that tolerate Byzantine nodes.", no_args_is_help=True)


@keys.command()
def new(
    node: Annotated[int, typer.Argument(help="The id of your node.", min=1)],
    file: Annotated[Path, typer.Argument(help="A new file for the private key, as a TOML table.")],
) -> None:
    """Make the key of one node, and print the public key for the other members."""
    from quorate.base.crypto import public_key_of
    from quorate.node.server import Signing

    secret = os.urandom(32).hex()
    public = public_key_of(secret)
    _write_secret(file, Signing(secret).to_toml())
    echo(f'public.{node} = "{public}"')


@keys.command()
def deal(
    directory: Annotated[Path, typer.Argument(help="Gets one file per node, with a TOML table.")],
    nodes: Annotated[int, typer.Option(help="Number of nodes.", min=4, max=31)] = 4,
) -> None:
    """Make the keys of all nodes, including the shares for honeybadger. All members must trust this machine."""
    from quorate.node.server import Signing

    directory.mkdir(parents=True, exist_ok=True)
    for node, signing in Signing.dealt([NodeId(place + 1) for place in range(nodes)], os.urandom(32)).items():
        _write_secret(directory / f"signing-{node}.toml", signing.to_toml())
        echo(f'public.{node} = "{signing.public[node]}"')


def _write_secret(path: Path, text: str) -> None:
    with open(path, "x", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
        file.write(text)


def _print(record: "AuditRecord") -> None:
    """Print JSON, which escapes control characters: another member has written the data."""
    data = record.data.decode(errors="surrogateescape")
    echo(json.dumps({"number": record.number, "author": record.author, "time_ms": record.time_ms, "data": data}))


@app.command()
@for_clients
def append(access: Access, text: Annotated[str, typer.Argument(help="The record.")]) -> None:
    """Append a record and print its number."""
    echo(access.run(lambda db: db.audit().append(os.fsencode(text))))


@app.command()
@for_clients
def read(access: Access, first: Annotated[int, typer.Argument(help="The first record.", min=1)] = 1) -> None:
    """Print the records as lines of JSON."""

    async def work(db: "Client") -> None:
        async for record in db.audit().records(first):
            _print(record)

    access.run(work)


@app.command()
@for_clients
def prove(access: Access, number: Annotated[int, typer.Argument(help="The record.", min=1)]) -> None:
    """Print the proof that the log contains a record."""
    echo(access.run(lambda db: db.audit().prove(number)).to_json())


@app.command()
def verify(
    proof: Annotated[Path, typer.Argument(help="The output of 'quorate security audit prove'.")],
    members: Annotated[Path, typer.Option(help="The public keys, as printed by 'quorate security keys'.")],
    cluster: Annotated[str, typer.Option(help="The name of the cluster.")] = "quorate",
) -> None:
    """Verify a proof without any network, and print its record. Exit status 1: it is not valid."""
    import msgspec

    from quorate.base.common.audit import Proof
    from quorate.base.runtime import read_text
    from quorate.node.server import Signing

    try:
        public = msgspec.toml.decode(read_text(members), type=Signing).public
    except msgspec.DecodeError as cause:
        raise UsageError(f'{members} must have one line public.ID = "KEY" per member: {cause}') from cause
    _print(Proof.from_json(read_text(proof)).verify(cluster, public))

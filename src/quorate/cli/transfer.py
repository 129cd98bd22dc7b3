"""Commands that move data in from Redis, etcd and files, and out to files."""

import contextlib
import sqlite3
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.arguments import check_paths
from quorate.cli.backup_options import BackupKey, Encrypt, export_keys
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.node import transfer

_Etcd = Annotated[
    str,
    typer.Option(help="URL of the cluster's etcd port, for keys of etcd: http[s]://[user@]host:port.", metavar="URL"),
]
_EtcdPassword = Annotated[str, typer.Option(help="Password of the user in --etcd.", envvar="QUORATE_ETCD_PASSWORD")]


@contextlib.contextmanager
def _reporting(after_interruption: str) -> Iterator["transfer.Report"]:
    from quorate.node import transfer

    with contextlib.closing(transfer.new_report(echo, partial(echo, err=True))) as report:
        try:
            yield report
        except KeyboardInterrupt as cause:
            echo(f"interrupted: {after_interruption}", err=True)
            raise typer.Exit(130) from cause
        except sqlite3.OperationalError as cause:
            raise OSError(f"cannot use a temporary file: {cause}; set TMPDIR to a disk with room") from cause
        if report.problem_count:
            echo(f"incomplete: {report.problem_count:,} not copied; each is named above")
            raise typer.Exit(1)


def _databases(texts: list[str]) -> dict[int, int]:
    found: dict[int, int] = {}
    for text in texts:
        source, sign, target = text.partition("=")
        if not source.isdecimal() or (sign and not target.isdecimal()):
            raise UsageError(f"--database must be a number or FROM=TO, such as 0=4, got {text!r}")
        if int(source) in found or int(target or source) in found.values():
            raise UsageError(f"--database {text}: a database can be given only once on each side")
        found[int(source)] = int(target or source)
    return found


@for_clients
def import_(
    source: Annotated[
        str,
        typer.Argument(help="redis[s]://[user@]host[:port], etcd[s]://[user@]host[:port], an RDB file, or JSON lines."),
    ],
    access: Access,
    follow: Annotated[
        bool, typer.Option("--follow", help="Then apply the changes of the source until Ctrl-C.")
    ] = False,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite keys that have other data.")] = False,
    prune: Annotated[bool, typer.Option("--prune", help="Delete keys that the source does not have.")] = False,
    one_shard: Annotated[bool, typer.Option("--one-shard", help="The source is one node of a Redis Cluster.")] = False,
    database: Annotated[
        list[str] | None, typer.Option(help="Only this database, as N or FROM=TO; may be repeated. Default: all.")
    ] = None,
    etcd: _Etcd = "",
    etcd_password: _EtcdPassword = "",
    source_password: Annotated[
        str, typer.Option(help="Password of the source.", envvar="QUORATE_SOURCE_PASSWORD")
    ] = "",
    source_authority: Annotated[
        str, typer.Option(help="PEM file of the authority that signed the source's certificate. Default: the system's.")
    ] = "",
    source_certificate: Annotated[str, typer.Option(help="PEM file with a client certificate for the source.")] = "",
    source_key: Annotated[str, typer.Option(help="PEM file with that certificate's key.")] = "",
    backup_key: BackupKey = "",
) -> None:
    """Copy keys from Redis, Valkey, etcd or a file, and verify the result (exit status 1: keys were left out)."""
    from quorate.base.runtime import unblock_output
    from quorate.node import transfer

    if follow:
        unblock_output()
    options = transfer.Options(replace, prune, _databases(database or []), one_shard)
    secrets = transfer.Secrets(source_password, source_authority, source_certificate, source_key)
    target = transfer.Target(access.at, access.login, etcd, etcd_password)
    with _reporting("each key is whole or missing; repeat the command") as report:
        transfer.run_import(source, secrets, target, options, report, follows=follow, key_file=backup_key)


@for_clients
def export(
    file: Annotated[Path, typer.Argument(help="The file to write, such as dump.rdb or keys.jsonl.")],
    access: Access,
    format_: Annotated[
        Literal["rdb", "jsonl"] | None, typer.Option("--format", help="Default: by the end of the file's name.")
    ] = None,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite the file if it exists.")] = False,
    etcd: _Etcd = "",
    etcd_password: _EtcdPassword = "",
    encrypt: Encrypt = None,
    backup_key: BackupKey = "",
) -> None:
    """Write your keys to an RDB file for Redis, or as JSON lines (exit status 1: keys were left out).

    This is not a backup. It has no queues, workflows or SQL databases, and an RDB file has no keys of etcd.
    """
    from quorate.node import transfer

    check_paths(file)
    chosen = format_ or file.suffix[1:].lower()
    if chosen not in ("rdb", "jsonl", "ndjson"):
        raise UsageError(f"the name of the file must end in .rdb or .jsonl, got {file.name!r}; or give --format")
    target = transfer.Target(access.at, access.login, etcd, etcd_password)
    with _reporting("no file was written") as report:
        keys = export_keys(backup_key, encrypts=encrypt)
        transfer.run_export(file, target, report, is_rdb=chosen == "rdb", replaces=replace, keys=keys)

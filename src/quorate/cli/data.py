"""Commands for data on disk: examine a directory, back up, restore, make certificates."""

from pathlib import Path
from typing import Annotated

import typer

from quorate.cli.access import Access, for_admin, for_clients
from quorate.cli.backup_options import BackupKey
from quorate.cli.console import Console
from quorate.cli.output import echo

snapshot = typer.Typer(help="Save a stopped node's data to a file; restore a cluster from such files.")


@for_clients
def doctor(
    access: Access,
    directory: Annotated[Path | None, typer.Argument(help="A stopped node's data directory.")] = None,
    keyspace: Annotated[
        str | None, typer.Option(help="Instead check the pages of this keyspace in ranges, in the running cluster.")
    ] = None,
    tls: Annotated[
        bool, typer.Option("--tls", help="Instead say only whether TLS has a post-quantum key exchange here.")
    ] = False,
) -> None:
    """Examine a data directory, or a keyspace in ranges, without changing it (exit status 0: sound)."""
    from quorate.base.runtime import describe_encryption, describe_key_exchange
    from quorate.node.process.maintenance import examine

    key_exchange = f"post-quantum key exchange: {describe_key_exchange()}"
    if tls:
        if directory is not None or keyspace is not None:
            raise typer.BadParameter("--tls takes neither a data directory nor --keyspace")
        echo(key_exchange)
        return
    if directory is not None and keyspace is None:
        if directory.is_dir():  # first, so that it is also shown for a running node
            echo(f"disk encryption: {describe_encryption(directory)}")
            echo(key_exchange)
        raise typer.Exit(0 if examine(directory, Console()) else 1)
    if directory is not None or keyspace is None:
        raise typer.BadParameter("give either a data directory or --keyspace, or --tls")
    problems = access.run(lambda db: db.ranges(keyspace).check_pages())
    echo("\n".join([*problems, "not sound" if problems else "sound"]))
    raise typer.Exit(1 if problems else 0)


@snapshot.command("save")
def save(
    directory: Annotated[Path, typer.Argument(help="Data directory of a stopped node.")],
    file: Annotated[Path, typer.Argument(help="Snapshot file to write; must not exist.")],
    backup_key: BackupKey = "",
) -> None:
    """Save all data of one stopped node to a file with checksums; encrypted if there is a --backup-key."""
    from quorate.node.backups.backup import save_snapshot

    save_snapshot(directory, file, Console(), key=backup_key)


@snapshot.command("restore")
def restore(
    files: Annotated[list[Path], typer.Argument(help="Snapshots of one cluster; one of every node that is left.")],
    config: Annotated[list[Path], typer.Option(help="TOML file of a node of the new cluster; repeat for each node.")],
    partial: Annotated[
        bool, typer.Option("--partial", help="Restore even if the files have no copy of some keys.")
    ] = False,
    backup_key: BackupKey = "",
) -> None:
    """Create the data directories of a new cluster from snapshots, one directory per configuration."""
    from quorate.node.backups.backup import restore_snapshot

    restore_snapshot(files, config, Console(), is_partial=partial, key=backup_key)


@snapshot.command("join")
@for_admin
def join(
    files: Annotated[list[Path], typer.Argument(help="Snapshots of one cluster.")],
    access: Access,
    keyspace: Annotated[
        list[str] | None,
        typer.Option(help="Only this leaderless keyspace; may be repeated. Default: all."),
    ] = None,
    backup_key: BackupKey = "",
) -> None:
    """Merge leaderless copies from snapshots into a running cluster; newer writes are kept (exit status 1: partial)."""
    from quorate.node.backups.joining import join_snapshots

    is_whole = join_snapshots(files, access.at, keyspace or [], Console(), access=access.login, key=backup_key)
    raise typer.Exit(0 if is_whole else 1)


def certs(
    names: Annotated[list[str] | None, typer.Argument(help="One certificate each, such as node-1 client.")] = None,
    directory: Annotated[Path, typer.Option("--dir", help="Output directory.")] = Path("certs"),
    hosts: Annotated[
        str, typer.Option(help="Host names and addresses of the certificates. Default: 127.0.0.1,localhost.")
    ] = "",
    days: Annotated[int, typer.Option(help="How long they are valid.", min=1, max=3_650)] = 825,
    renew: Annotated[bool, typer.Option("--renew", help="Renew existing ones; keys and hosts stay.")] = False,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Revoke them in ca.pem; --renew then makes new keys.")
    ] = False,
) -> None:
    """Make certificates for development (mutual TLS), and an authority if the directory has none."""
    from quorate.base.runtime import make_certificates, revoke_certificates

    if revoke:
        revoke_certificates(directory, names or [])
        echo(f"{directory}/ca.pem has a new revocation list; copy it to all nodes and clients")
        if not renew:
            return
    if not names:
        raise typer.BadParameter("give the name of at least one certificate")
    make_certificates(directory, names, hosts=hosts.replace(",", " ").split(), day_count=days, renews=renew)
    echo(f"{directory}/ca.pem and {len(names)} certificates with keys; for development only")

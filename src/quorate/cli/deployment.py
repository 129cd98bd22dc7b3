"""Commands that set up, run and probe a node. They start often, so this module imports little."""

import gc
import logging
import os
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

import typer

from quorate.cli.output import echo

LOGIN_STEP: Final = "quorate security login PROJECT    # the password and the settings of your application"
_S3_KEYS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_S3_PLACE: Final = (
    *("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_ALLOW_HTTP"),
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
)


class _Additions(NamedTuple):
    """What `init` can give a new cluster, and also one that exists."""

    postgresql_port: int | None = None
    read_port: int | None = None
    dns_name: str = ""


def init(
    directory: Annotated[Path, typer.Argument(help="Where to write the files. Keep it: it holds the secrets.")],
    hosts: Annotated[str, typer.Option(help="One host per node, separated by commas. Default: this machine.")] = "",
    nodes: Annotated[int | None, typer.Option(help="Nodes on this machine. Default: 3.", min=1, max=9)] = None,
    port: Annotated[
        int, typer.Option(help="Redis port of a new cluster; peers add 720, HTTP 800.", min=1, max=64_000)
    ] = 6380,
    add: Annotated[str, typer.Option(help="Write the files of one more node, on this host.")] = "",
    replace: Annotated[int | None, typer.Option(help="With --add: the id of the node that it replaces.")] = None,
    for_restore: Annotated[str, typer.Option(help="Rewrite the files for a restore to these ids, such as 1,3,4.")] = "",
    backups: Annotated[
        str, typer.Option(help="Where the cluster backs itself up: a directory, s3://bucket/prefix, or none.")
    ] = "",
    keep: Annotated[str, typer.Option(help="How much of the past the backups can restore. Default: 7d.")] = "",
    copy_s3_keys: Annotated[bool, typer.Option("--copy-s3-keys", help="Give the nodes this shell's keys.")] = False,
    mount: Annotated[
        str, typer.Option(help="Where each host mounts its data volume; a node does not start without it.")
    ] = "",
    run_postgresql: Annotated[
        bool, typer.Option("--run-postgresql", help="Run a real PostgreSQL. It can be added to an existing cluster.")
    ] = False,
    postgresql_port: Annotated[
        int, typer.Option(help="With that: its port for applications.", min=1, max=64_000)
    ] = 5432,
    postgresql_read_port: Annotated[
        int | None,
        typer.Option(help="Its port for reports on standbys; 0: none. It can be added later.", min=0, max=64_000),
    ] = None,
    dns_name: Annotated[
        str, typer.Option(help="One name for all hosts, for applications. It can be added later.")
    ] = "",
) -> None:
    """Write configurations, certificates and passwords for a secure cluster."""
    from quorate.kernel.errors import UsageError
    from quorate.node.process.provisioning import rewrite_for_restore, write_next_node

    is_new = not (add or for_restore)
    if sum(map(bool, (hosts, nodes, add, for_restore))) > 1:
        raise UsageError("give only one of --hosts, --nodes, --add and --for-restore")
    if replace is not None and not add:
        raise UsageError("--replace needs --add with the host of the new node")
    additions = _Additions(postgresql_port if run_postgresql else None, postgresql_read_port, dns_name)
    if not is_new:
        _refuse_new_options(mount, additions, has_backups=bool(backups or keep or copy_s3_keys))
    is_change = any(directory.glob("node-*.toml")) and not (hosts or nodes or backups or keep or mount)
    if is_change and additions != _Additions():
        _add(directory, additions)
        _print_steps_for_additions(directory, additions)
    elif for_restore:
        ids = for_restore.split(",")
        _print_steps_for_restore(directory, ids, rewrite_for_restore(directory, ids, time.time()))
    elif add:
        node, commands = write_next_node(directory, add, replace)
        _print_next_steps(directory, {node: add}, commands, is_new=False)
    else:
        names = [host.strip() for host in hosts.split(",")] if hosts else ["127.0.0.1"] * (nodes or 3)
        _check_additions(names, port, additions)
        if not backups and sys.stdin and sys.stdin.isatty() and sys.stdout.isatty():
            backups, keep, mount = _ask_for_storage(directory, keep, mount, is_local=not hosts)
        s3_variables = _s3_variables(backups, has_keys=copy_s3_keys)
        _write_cluster(directory, names, port, backups=backups, keep=keep or "7d", mount=mount)
        _add(directory, additions if run_postgresql else additions._replace(read_port=None))
        _advise_on_storage(directory, backups, s3_variables, lacks_mount=bool(hosts) and not mount)
        _print_next_steps(directory, dict(enumerate(names, 1)), ["quorate status", LOGIN_STEP], is_new=True)


def _check_additions(hosts: list[str], port: int, additions: _Additions) -> None:
    from quorate.node.process.provisioning import check_dns_name, check_read_port

    if additions.read_port:
        check_read_port(hosts, port, additions.postgresql_port, additions.read_port)
    if additions.dns_name:
        check_dns_name(additions.dns_name, hosts)


def _write_cluster(directory: Path, hosts: list[str], port: int, *, backups: str, keep: str, mount: str) -> None:
    from quorate.node.backups import open_objects
    from quorate.node.process.provisioning import write_cluster

    if backups and "://" not in backups:  # once it is a full path, a misspelled one is no longer refused
        open_objects(str(Path(backups).expanduser()))
    write_cluster(directory, hosts, port, backups=backups, keep=keep, mount=mount)


def _advise_on_storage(directory: Path, backups: str, s3_variables: dict[str, str], *, lacks_mount: bool) -> None:
    if backups.startswith("s3://"):
        _keep_s3_login(directory, s3_variables)
    if lacks_mount:
        echo("If the data has a volume of its own, name it with --mount, or as `mount` under [storage].")
    if not backups:
        echo("This cluster takes no backups until you set `repository` under [backups] in its files.")
    echo(f"Keep a copy of {shlex.quote(str(directory))}/backup-key elsewhere: backups cannot be restored without it.")


def _s3_variables(backups: str, *, has_keys: bool) -> dict[str, str]:
    """Return those of this shell that the nodes get. Its keys can usually do much more than backups."""
    from quorate.kernel.errors import UsageError

    if has_keys and not backups.startswith("s3://"):
        raise UsageError("--copy-s3-keys needs --backups s3://bucket/prefix")
    if has_keys and ("AWS_SESSION_TOKEN" in os.environ or not all(map(os.environ.get, _S3_KEYS))):
        raise UsageError(f"--copy-s3-keys needs {' and '.join(_S3_KEYS)} in this shell, and not temporary ones")
    names = (*_S3_KEYS, *_S3_PLACE) if has_keys else _S3_PLACE
    return {name: os.environ[name] for name in names if os.environ.get(name)}


def _keep_s3_login(directory: Path, variables: dict[str, str]) -> None:
    from quorate.node.process.provisioning import S3_FILE, write_s3_variables

    write_s3_variables(directory, variables)
    file = shlex.quote(str(directory / S3_FILE))
    if variables.keys() >= set(_S3_KEYS):
        echo(f"The nodes get this shell's AWS_ keys from {file}.")
    else:
        echo(f"Add {' and '.join(_S3_KEYS)} for the backups to {file}, unless the hosts have a role.")


def _add(directory: Path, additions: _Additions) -> None:
    from quorate.node.process.provisioning import add_postgresql, set_dns_name, set_read_port

    if additions.dns_name:
        set_dns_name(directory, additions.dns_name)
    if additions.postgresql_port is not None:
        add_postgresql(directory, additions.postgresql_port)
    if additions.read_port is not None:
        set_read_port(directory, additions.read_port)


def _print_steps_for_additions(directory: Path, additions: _Additions) -> None:
    shown = shlex.quote(str(directory))
    echo(f"If `quorate deploy` has installed this cluster, run `quorate deploy {shown}` again. Otherwise:")
    if additions.dns_name:
        echo(f"Give {additions.dns_name} the address of each host. Copy the changed .pem files in {shown} there too.")
    if additions.postgresql_port is not None:
        echo(f"Install PostgreSQL on each host, and copy {shown}/postgresql.* and its node-ID.toml there. Then run:")
    else:
        echo(f"Copy {shown}/node-ID.toml to each host. Then run:")
    group = "postgresql " if additions.postgresql_port or additions.read_port is not None else ""
    echo(f"  . {shown}/env\n  quorate rollout restart\n  quorate {group}status")


def _print_steps_for_restore(directory: Path, ids: list[str], repository: str | None) -> None:
    from quorate.node.process.provisioning import is_on_this_machine

    shown, is_local = shlex.quote(str(directory)), is_on_this_machine(directory)
    options = " ".join(f"--config {shown}/node-{node}.toml" for node in ids)
    command = f"quorate backup restore {shlex.quote(repository or 'REPOSITORY')} {options}"
    if not is_local:  # otherwise all nodes would be written to the data directory of this machine
        command += " --dir out"
    echo("The cluster has a new name, and a repository of its own. The previous files end in .old.")
    if not is_local:
        echo(f"To replace production from the hosts themselves, run:\n  quorate deploy {shown} --restore\nOtherwise:")
    echo(f"For a copy, such as a drill, run:\n  . {shown}/env\n  {command}")
    echo(f"To replace production, run:\n  . {shown}/env\n  {command} --stop-old-nodes")
    if not is_local:
        echo(f"Copy out/node-ID to the empty data directory of each host, and run `quorate deploy {shown}`.")


def _refuse_new_options(mount: str, additions: _Additions, *, has_backups: bool) -> None:
    from quorate.kernel.errors import UsageError

    if has_backups:
        raise UsageError("--backups, --keep and --copy-s3-keys are for a new cluster; edit the files of this one")
    if mount:
        raise UsageError("--mount is for a new cluster; set `mount` under [storage] in the files of this one")
    options = ("--run-postgresql", "--postgresql-read-port", "--dns-name")
    for option, given, default in zip(options, additions, _Additions(), strict=True):
        if given != default:
            raise UsageError(f"{option} is for all nodes; run it alone, and --add copies its settings")


def _ask_for_storage(directory: Path, keep: str, mount: str, *, is_local: bool) -> tuple[str, str, str]:
    """Return the place of the backups, how long they are kept, and the mount point."""
    question = "Where should the backups go (a directory that all nodes share, s3://bucket/prefix, or none)?"
    backups = typer.prompt(question, str(directory / "backups") if is_local else None).strip()
    keep = keep or (typer.prompt("How long should they be kept?", "7d") if backups != "none" else "")
    if not is_local and not mount:
        question = "Where is the data volume mounted (leave empty for the root disk)?"
        mount = typer.prompt(question, "", show_default=False).strip()
    return backups, keep, mount


def _print_next_steps(directory: Path, placed: dict[int, str], commands: list[str], *, is_new: bool) -> None:
    from quorate.node.process.provisioning import S3_FILE

    shown, needed = shlex.quote(str(directory)), "node-ID.*, ca.pem and backup-key"
    if (directory / S3_FILE).exists():
        needed = f"{S3_FILE}, {needed}"
    if (directory / "postgresql.pem").exists():
        needed = f"postgresql.*, {needed}"
        if is_new:
            commands = [*commands, 'psql "$QUORATE_POSTGRESQL_URL"    # the role app, which may create databases']
        else:
            echo(f"Copy {shown}/postgresql.pem to all other nodes too, because it now names the new host.")
    echo(f"The files are in {shown}; prometheus.yml there is for Prometheus.")
    if not {"127.0.0.1", "localhost"} & {*placed.values()}:
        echo(f"To install and start the nodes through ssh, run:\n  quorate deploy {shown}")
        echo("To run a node in a container instead, use its node-ID.compose.yaml.")
    echo(f"A node needs only its {needed}. To start the nodes yourself:")
    for node, host in placed.items():
        echo(f"  quorate serve --config {shown}/node-{node}.toml    # on {host}")
    echo("\n  ".join(["Then run here:", f". {shown}/env", *commands]))


def serve(
    config: Annotated[
        Path, typer.Option(help="The node's TOML file (see docs/reference/configuration.md).", envvar="QUORATE_CONFIG")
    ],
    verbose: Annotated[bool, typer.Option("--verbose", help="Write debug messages to standard error.")] = False,
    log_json: Annotated[bool, typer.Option("--log-json", help="Write each log line as a JSON object.")] = False,
) -> None:
    """Run one node until SIGINT or SIGTERM. SIGHUP reloads its configuration."""
    gc.disable()  # imports create many objects and almost no garbage
    from quorate.base.runtime import unblock_output
    from quorate.node.process.config_file import load_config
    from quorate.node.process.running import run_node
    from quorate.node.server import EventLog

    gc.freeze()
    gc.enable()
    loaded = load_config(config)
    unblock_output()
    handler = EventLog(sys.stderr, loaded.node, as_json=log_json)
    logging.basicConfig(level=logging.DEBUG if verbose else loaded.log.level.upper(), handlers=[handler])
    raise typer.Exit(run_node(loaded, config))


def health(
    url: Annotated[str, typer.Argument(help="The node's HTTP port.", envvar="QUORATE_HTTP")] = "https://127.0.0.1:7180",
    check: Annotated[
        Literal["live", "ready", "health", "in-sync", "postgresql/primary"],
        typer.Option(help="live: it runs; ready: it serves; health: it writes keys; in-sync: its copies count."),
    ] = "health",
    wait: Annotated[int, typer.Option(help="Repeat a failed check for this many seconds.", min=0)] = 0,
) -> None:
    """Probe one node, without a login and without verifying its certificate (exit status 1: the check failed)."""
    if not url.startswith(("http://", "https://")):
        raise typer.BadParameter(f"expected http://HOST:PORT or https://HOST:PORT, got {url!r}")
    deadline = time.monotonic() + wait
    while True:
        is_fine, answer = _probe(f"{url.rstrip('/')}/{check}")
        if is_fine or time.monotonic() >= deadline:
            echo(answer, err=not is_fine)
            raise typer.Exit(0 if is_fine else 1)
        time.sleep(0.2)


def _probe(url: str) -> tuple[bool, str]:
    import ssl
    from http.client import HTTPException
    from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector

    # As in Kubernetes: a probe sends no secret, and reaches the node at an address that its certificate may not name.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    opener = OpenerDirector()  # without proxies and redirects
    opener.add_handler(HTTPSHandler(context=context) if url.startswith("https") else HTTPHandler())
    try:
        with opener.open(url, timeout=5) as response:
            answer = response.read(1_000).decode(errors="replace").strip()
    except (OSError, HTTPException, ValueError) as cause:
        return False, f"{url}: {getattr(cause, 'reason', cause)}; check listen.http, and use https only with tls.http"
    if response.status == 200 and answer.partition(",")[0] != "ok":  # such as the console, or another server
        return False, f"{url} is not the probe of a node; give only the scheme, host and port of listen.http"
    return response.status == 200, answer


def files(directory: Annotated[Path, typer.Argument(help="Where to copy them; must not exist.")]) -> None:
    """Copy the alert rules, the dashboard, and the files for Docker, Kubernetes and systemd."""
    from quorate.base.runtime import shared_files

    root = shared_files()
    directory.mkdir(parents=True)
    shutil.copy(root / "requirements.lock", directory)
    for name in ("deploy", "monitoring"):
        shutil.copytree(root / name, directory / name, ignore=shutil.ignore_patterns("cluster"))  # it holds secrets
    echo(f"wrote deploy/, monitoring/ and requirements.lock to {directory}")

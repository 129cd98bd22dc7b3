"""Decides which files the paths in a configuration mean, if its directory may have been copied or renamed.

A node must neither start empty beside its data nor open the data of another cluster. So if a path has two readings, the
one with data is taken, and the configuration is refused if that does not settle it. Nothing is written here.
"""

import logging
import os
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from quorate.base.runtime import read_text
from quorate.kernel import BadText
from quorate.kernel.errors import ConfigError
from quorate.node.server import Config

log = logging.getLogger("quorate.config")

LOCAL_HEADER: Final = "# A node of a local cluster, whose directory may be copied or renamed."
"""Begins the files of `quorate up`. Those of earlier releases lack it, and name their directory as --dir gave it."""


def with_settled_paths(config: Config, path: Path, text: str) -> Config:
    """Return a configuration with the paths that its file means. Raise ConfigError if `data` is ambiguous."""
    directory = path.absolute().parent
    tls = {
        key: str(directory / file)
        for key, file in zip(("certificate", "key", "authority"), config.tls.files, strict=True)
        if file and not os.path.exists(file) and os.path.exists(directory / file)
    }
    data, written = config.data, tomllib.loads(text)["data"]
    if LOCAL_HEADER not in text and config.cluster == "local" and _is_as_generated(path, written):
        data = _data_of_earlier_release(data, path)
    elif written.startswith("${dir}/") and path.is_symlink():
        beside_target = path.resolve().parent / data.removeprefix(f"{directory}/")
        data = str(beside_target) if _has_data(beside_target) and not _has_data(Path(data)) else data
    elif data and not Path(data).is_absolute():
        data = _relative_data(data, path)
    given = {key: getattr(config.backups, key) for key in ("repository", "key", "test_directory")}
    backups = {key: str(directory / one) for key, one in given.items() if one and "://" not in one}
    given = {key: getattr(config.postgresql, key) for key in ("certificate", "key")}
    postgresql = replace(config.postgresql, **{key: str(directory / file) for key, file in given.items() if file})
    folders = [str(directory / folder) for folder in postgresql.programs.split(":") if folder]
    postgresql = replace(postgresql, programs=":".join(folders))
    return replace(
        config,
        data=data,
        tls=replace(config.tls, **tls),
        backups=replace(config.backups, **backups),
        postgresql=postgresql,
    )


def _is_as_generated(path: Path, written: str) -> bool:
    """Whether `data` has the form that earlier releases wrote: DIRECTORY/node-1 in node-1.toml."""
    stem = path.name.removesuffix(".toml")
    return stem.startswith("node-") and "${" not in written and written.rpartition("/")[2] == stem


def _data_of_earlier_release(data: str, path: Path) -> str:
    """Choose between the directory that a file of `quorate up` names and the one beside the file."""
    directory, named = path.absolute().parent, Path(data)
    own, twin = directory / named.name, named.with_name(path.name)
    if _is_same(named, own) or _is_same(twin, path):
        return data
    if os.path.exists(twin):
        # This is a copy of that cluster, or it was renamed and another one has taken its place.
        if _has_data(named) and not _has_data(own):
            raise _ambiguous(path, data, own.name, f"belongs to {twin}, and there is no data beside this file")
        return str(own)
    if not named.is_absolute() and not _has_data(named):
        # The working directory is not that of the first start, or the directory was renamed.
        return str(own) if _has_data(own) or _ends_with(own, named) else data
    if not _has_data(own) or (named.is_absolute() and _is_in_place(directory)):
        return data  # the user has chosen it
    if _has_data(named):
        raise _ambiguous(path, data, own.name, f"has data, but so has {own}")
    if named.parent.is_dir():  # perhaps a disk that is not mounted
        raise _ambiguous(path, data, own.name, f"has no data, but {own} has")
    return str(own)


def _is_in_place(directory: Path) -> bool:
    """Whether the file of some node names this directory, which shows that it was not copied or renamed."""
    for path in directory.glob("node-*.toml"):
        with suppress(BadText, tomllib.TOMLDecodeError):
            if _is_same(Path(str(tomllib.loads(read_text(path)).get("data"))), path.with_suffix("")):
                return True
    return False


def _relative_data(data: str, path: Path) -> str:
    """Choose between the working directory and that of the file as the start of a relative path."""
    named, own = Path(data), path.absolute().parent / data
    if _is_same(named, own):
        return data
    if _has_data(named) and _has_data(own):
        raise _ambiguous(path, data, data, f"has data in the working directory, but so has {own}")
    if _has_data(own):
        return str(own)
    if not _has_data(named):
        advice = f'for one beside the file, write data = "${{dir}}/{data}"'
        log.warning("%s: data means the new directory %s; %s", path, named.absolute(), advice)
    return data


def _ambiguous(path: Path, data: str, beside: str, reason: str) -> ConfigError:
    return ConfigError(
        f'{path}: data: {data} {reason}. Write data = "${{dir}}/{beside}" for the directory beside this file, or '
        f'data = "{Path(data).absolute()}/", with the last slash, for the other one'
    )


def _has_data(directory: Path) -> bool:
    """Whether a node has used a directory. One that cannot be examined counts as used."""
    try:
        return (directory / "identity.json").exists() or (directory / "state").exists()
    except OSError:
        return True


def _is_same(one: Path, other: Path) -> bool:
    return os.path.realpath(one) == os.path.realpath(other)


def _ends_with(path: Path, tail: Path) -> bool:
    return path.parts[-len(tail.parts) :] == tail.parts

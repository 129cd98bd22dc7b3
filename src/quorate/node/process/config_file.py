"""Reads configuration files, and replaces ${env:NAME}, ${file:PATH} and ${dir} in their strings."""

import os
import re
from pathlib import Path
from typing import Any, Final

from quorate.base import runtime
from quorate.kernel import BadText
from quorate.kernel.errors import ConfigError
from quorate.node.process.config_paths import with_settled_paths
from quorate.node.process.migration import with_first_meaning
from quorate.node.server import Config, check, naming_lines, parse

_FILE_BYTES_MAX: Final = 4 << 20
_REFERENCE: Final = re.compile(r"\$\{(?:env:(?P<env>[^}]{1,1024})|file:(?P<file>[^}]{1,1024})|dir)\}")


def read_text(path: Path) -> str:
    """Return the text of a configuration file. Raise ConfigError with its path if it cannot be read."""
    if path.is_file() and (size_bytes := path.stat().st_size) > _FILE_BYTES_MAX:
        raise ConfigError(
            f"{path} is not a configuration: it has {size_bytes:,} bytes, and {_FILE_BYTES_MAX:,} are allowed"
        )
    try:
        return runtime.read_text(path)
    except BadText as cause:
        raise ConfigError(str(cause)) from cause


def load_config(path: Path, *, is_of_first_release: bool = False) -> Config:
    """Return the configuration in a file. A ConfigError names the file, the key and its line.

    `is_of_first_release` is for data of that release that is not in the node's directory yet.
    """
    text = read_text(path)
    with naming_lines(text, str(path)):
        config = with_settled_paths(_parse(text, path, str(path)), path, text)
        check(with_first_meaning(config, is_certain=is_of_first_release), name=str(path))
    return config


def parse_config(path: Path) -> Config:
    """Return the configuration in a file without checking that its values are consistent, or where its data is."""
    text = read_text(path)
    with naming_lines(text, str(path)):
        return _parse(text, path, str(path))


def checked_config(text: str, path: Path, name: str) -> Config:
    """Return the configuration that a file at `path` would have with this text. Errors begin with `name`."""
    config = _parse(text, path, name)
    check(with_first_meaning(config), name=name)
    return config


def _parse(text: str, path: Path, name: str) -> Config:
    # Links are not resolved: Kubernetes deletes their target when it updates a secret.
    directory = path.absolute().parent

    def resolve(match: re.Match[str], key: str) -> str:
        if match["file"]:
            try:
                value = runtime.read_text(directory / match["file"]).strip()
            except BadText as cause:
                raise ConfigError(f"{name}: {key}: {cause}") from cause
        else:
            value = os.environ.get(match["env"], "") if match["env"] else str(directory)
        if not value:  # an empty password would turn authentication off
            raise ConfigError(f"{name}: {key}: {match[0]} is empty or not set; give it a value, or remove the key")
        return value

    def expand(value: Any, key: str = "") -> Any:
        if isinstance(value, dict):
            return {part: expand(inner, f"{key}.{part}" if key else part) for part, inner in value.items()}
        if isinstance(value, list):
            return [expand(inner, key) for inner in value]
        return _REFERENCE.sub(lambda match: resolve(match, key), value) if isinstance(value, str) else value

    return parse(text, name=name, expand=expand)

"""Reads configuration files, and replaces ${env:NAME}, ${file:PATH} and ${dir} in their strings."""

import os
import re
from pathlib import Path
from typing import Any, Final

from quorate.kernel.errors import ConfigError
from quorate.server import Config, check, parse

_REFERENCE: Final = re.compile(r"\$\{(?:env:(?P<env>[^}]+)|file:(?P<file>[^}]+)|dir)\}")


def read_text(path: Path) -> str:
    """Return the text of a configuration file. Raise ConfigError with its path if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8")
    except OSError as cause:
        raise ConfigError(f"{path}: {cause.strerror}") from cause
    except UnicodeDecodeError as cause:
        raise ConfigError(f"{path}: not UTF-8 text") from cause


def load_config(path: Path) -> Config:
    """Return the configuration in a file. A ConfigError names the file and the key."""
    config = parse_config(path)
    check(config, name=str(path))
    return config


def parse_config(path: Path) -> Config:
    """Return the configuration in a file without checking that its values are consistent."""
    # Links are not resolved: Kubernetes deletes their target when it updates a secret.
    directory = path.absolute().parent

    def resolve(match: re.Match[str]) -> str:
        if match["file"]:
            value = read_text(directory / match["file"]).strip()
        else:
            value = os.environ.get(match["env"], "") if match["env"] else str(directory)
        if not value:  # an empty password would turn authentication off
            raise ConfigError(f"{path}: {match[0]} is empty or not set; give it a value, or remove the key")
        return value

    def expand(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: expand(inner) for key, inner in value.items()}
        if isinstance(value, list):
            return [expand(inner) for inner in value]
        return _REFERENCE.sub(resolve, value) if isinstance(value, str) else value

    return parse(read_text(path), name=str(path), expand=expand)

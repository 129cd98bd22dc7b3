"""Packs the Quorate that is running into a wheel.

Quorate is not on an index, and pip keeps neither the wheel nor the repository that it has installed from. But the
installed files are all that a wheel has, so this works for every kind of installation, and needs no build tools.

Source: the specification "Binary distribution format" of the Python Packaging Authority.
"""

import base64
import hashlib
import io
import zipfile
from importlib import metadata
from pathlib import Path
from typing import Final

from quorate.base.runtime import shared_files
from quorate.kernel.errors import UsageError
from quorate.version import __version__

WHEEL_NAME: Final = f"quorate_db-{__version__}-py3-none-any.whl"
_STEM: Final = f"quorate_db-{__version__}"
_PACKAGE: Final = Path(__file__).parents[2]
_SHARED: Final = "share/quorate/"
# A compiled module has its source beside it, and may not suit the machine of the host.
_LEFT_OUT: Final = (".pyc", ".so")
_WHEEL: Final = "Wheel-Version: 1.0\nGenerator: quorate deploy\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def _installation() -> metadata.Distribution:
    try:
        found = metadata.distribution("quorate-db")
    except metadata.PackageNotFoundError:
        raise UsageError(
            "Quorate runs from its source, so its dependencies are not known; install it with pip"
        ) from None
    if found.version != __version__:
        raise UsageError(f"version {found.version} was installed, but the source has {__version__}; install it again")
    return found


def wheel_files() -> dict[str, bytes]:
    """Return the files of the wheel by their names, without the list of them."""
    installation, shared = _installation(), shared_files()
    files = {
        f"quorate/{path.relative_to(_PACKAGE).as_posix()}": path.read_bytes()
        for path in _PACKAGE.rglob("*")
        if path.is_file() and path.suffix not in _LEFT_OUT and "__pycache__" not in path.parts
    }
    for entry in installation.files or ():
        name = entry.as_posix().partition(_SHARED)[2]
        if name and entry.suffix not in _LEFT_OUT and (shared / name).is_file():
            files[f"{_STEM}.data/data/{_SHARED}{name}"] = (shared / name).read_bytes()
    for name in ("METADATA", "entry_points.txt", "licenses/LICENSE"):
        if (text := installation.read_text(name)) is not None:
            files[f"{_STEM}.dist-info/{name}"] = text.encode()
    files[f"{_STEM}.dist-info/WHEEL"] = _WHEEL.encode()
    return dict(sorted(files.items()))


def record_of(files: dict[str, bytes]) -> bytes:
    """Return the list of the files with their hashes. It identifies a build."""
    lines = []
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        lines.append(f"{name},sha256={digest},{len(content)}\n")
    return "".join([*lines, f"{_STEM}.dist-info/RECORD,,\n"]).encode()


def packed(files: dict[str, bytes]) -> bytes:
    """Return the content of the wheel."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as wheel:
        for name, content in (files | {f"{_STEM}.dist-info/RECORD": record_of(files)}).items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = 0o100_644 << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()

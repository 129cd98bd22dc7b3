"""Digests of what can change a verdict apart from the code: packages, variables, settings and schemas.

A package or a setting counts only for the searches whose process has used it until then, also at its start: an import
may change any other code, and a library may keep what it has read. `usage` notes that.
"""

import functools
import os
import re
import sys
import tempfile
import zlib
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import quorate
from quorate.races.finder.outlines import digest_of
from quorate.races.finder.schema import Query
from quorate.races.finder.sources import ALL

SETTINGS_VARIABLE: Final = "DJANGO_SETTINGS_MODULE"
PACKAGE: Final = "the package "
# Among `Usage.names`, this precedes the name of a setting. With `ALL`, some code has listed the settings.
SETTING: Final = "setting "
# These differ between two shells or two jobs of a CI, and tell the application nothing. All others count.
_VOLATILE: Final = re.compile(
    r"(GITHUB|RUNNER|ACTIONS|CI|GITLAB|CIRCLE|BUILDKITE|TRAVIS|SYSTEM|BUILD|AGENT|JENKINS|SYSTEMD|SSH|XDG|DBUS|TERM|TMUX"
    r"|VSCODE|ITERM|KITTY|WT|GPG|PYTEST|COV_CORE|COVERAGE|QUORATE_RACES|MEMORY_PRESSURE)(_.*)?"
    r"|_|PATH|(OLD)?PWD|SHLVL|HOSTNAME|INVOCATION_ID|JOURNAL_STREAM|WINDOWID|DISPLAY|COLUMNS|LINES|STY|TMPDIR"
    r"|MAKEFLAGS|MFLAGS|MAKELEVEL|ImageVersion|PYTHONHASHSEED|SECURITYSESSIONID"
)
_PLACE_OF_DATABASE: Final = ("NAME", "HOST", "PORT", "USER", "PASSWORD", "TEST")
_SCRIPTS: Final = frozenset((b"console_scripts", b"gui_scripts"))
_DEPTH_MAX: Final = 8
_OWN: Final = "relnamespace NOT IN (SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_|^information_schema')"
_SCHEMA: Final = f"""
WITH own AS (SELECT oid, relname, relkind, relrowsecurity FROM pg_class WHERE oid >= 16384 AND {_OWN})
SELECT relname::text,
    concat_ws(' ', attname, format_type(atttypid, atttypmod), attnotnull, attidentity, relrowsecurity,
        (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum)))
    FROM own JOIN pg_attribute ON attrelid = own.oid WHERE attnum > 0 AND NOT attisdropped AND relkind != 'i'
UNION ALL SELECT relname, pg_get_constraintdef(c.oid) FROM own JOIN pg_constraint c ON conrelid = own.oid
UNION ALL SELECT relname, pg_get_indexdef(indexrelid) FROM own JOIN pg_index ON indrelid = own.oid
UNION ALL SELECT relname, pg_get_triggerdef(t.oid) || tgenabled::text FROM own JOIN pg_trigger t ON tgrelid = own.oid
    WHERE NOT tgisinternal
UNION ALL SELECT relname, pg_get_ruledef(r.oid) FROM own JOIN pg_rewrite r ON ev_class = own.oid
UNION ALL SELECT relname, concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid))
    FROM own JOIN pg_policy ON polrelid = own.oid
UNION ALL SELECT '', concat(proname, provolatile, proconfig, prosrc) FROM pg_proc WHERE oid >= 16384
UNION ALL SELECT '', current_setting(name) FROM unnest(ARRAY['server_version', 'default_transaction_isolation',
    'lock_timeout', 'statement_timeout']) name"""


def schema_digests(query: Query) -> dict[str, str]:
    """Return a digest for each table or view of PostgreSQL, with its constraints, indexes and triggers.

    The empty name has that of the functions, the version and the isolation level.
    """
    parts = defaultdict(list)
    for table, text in query(_SCHEMA):
        parts[table.lower()].append(str(text))
    return {table: digest_of("\n".join(sorted(texts))) for table, texts in parts.items()}


def setting_digests() -> dict[str, str]:
    """Return a digest for each setting of Django that the project or its test gives a value.

    A test may override the value that the start of the process has read, so that of the module counts too.
    """
    wrapped = sys.modules["django.conf"].settings._wrapped
    present = _digests_of({name: getattr(wrapped, name) for name in dir(wrapped) if name.isupper()})
    first = _digests_in(sys.modules.get(os.environ.get(SETTINGS_VARIABLE, "")))
    return {name: first.get(name, "") + present.get(name, "") for name in first | present}


@functools.cache
def _digests_in(module: object) -> dict[str, str]:
    return _digests_of({name: value for name, value in getattr(module, "__dict__", {}).items() if name.isupper()})


def _digests_of(values: dict[str, Any]) -> dict[str, str]:
    """It does not matter where the databases are, nor what the secret key is."""
    values["SECRET_KEY"] = None
    values["DATABASES"] = {
        alias: {name: value for name, value in database.items() if name not in _PLACE_OF_DATABASE}
        for alias, database in values.get("DATABASES", {}).items()
    }
    # This runs for each request, and the defaults are most of the work. They belong to the package.
    defaults = vars(sys.modules["django.conf.global_settings"])
    own = {name: value for name, value in values.items() if name not in defaults or value is not defaults[name]}
    return {name: digest_of(_without_temporary_paths(_text_of(value, _DEPTH_MAX))) for name, value in own.items()}


def _text_of(value: object, depth: int) -> str:
    """Any other object counts by its class. Its `repr` may have an address, or run the code of a lazy value."""
    kind = type(value)
    if depth and issubclass(kind, list | tuple | set | frozenset | dict):
        items: Any = value
        parts = [_text_of(item, depth - 1) for item in (items.items() if issubclass(kind, dict) else items)]
        return f"[{', '.join(parts if issubclass(kind, list | tuple) else sorted(parts))}]"
    if issubclass(kind, str | bytes | int | float) or kind.__module__.startswith(("datetime", "decimal", "path")):
        return repr(value)
    return kind.__qualname__


def _without_temporary_paths(text: str) -> str:
    first, *others = text.split(f"{tempfile.gettempdir()}/")
    return first + "".join(re.sub(r"^[^/'\"]*+", "", part) for part in others)


def surroundings(options: Mapping[str, object]) -> dict[str, str]:
    """Return a digest for each thing on which a verdict may depend, by the words that name it in a report."""
    package = Path(quorate.__file__).parent
    sources = sorted(path for part in ("races", "sim") for path in (package / part).rglob("*.py"))
    found = {
        "Python": sys.version,
        "Quorate": digest_of(quorate.__version__.encode() + b"".join(path.read_bytes() for path in sources)),
        **{name: digest_of(repr(value)) for name, value in options.items()},
    }
    for folder in filter(os.path.isdir, sys.path):
        for path in sorted([*Path(folder).glob("*.dist-info"), *Path(folder).glob("*.egg-info")]):
            found.setdefault(PACKAGE + path.stem.partition("-")[0], _package_digest(path))
    variables = {
        name: _without_temporary_paths(os.environ[name]) for name in os.environ if not _VOLATILE.fullmatch(name)
    }
    # A variable may be a secret. So each has only a few bits, which name it in the report; the digest of all decides.
    found |= {f"the variable {name}": f"{zlib.crc32(os.fsencode(text)) % 256}" for name, text in variables.items()}
    found["the variables"] = digest_of(repr(sorted(variables.items())))
    return found


def library_name(name: str) -> str:
    """Return the name of a top-level module or of a distribution, in one spelling."""
    return re.sub(r"[-_.\s]+", "_", name).lower()


def libraries_in(digest: str | None) -> list[str]:
    """Return the libraries through which alone one of `surroundings` can act; `ALL` if it can act by itself."""
    return [] if digest is None else digest.split()[1:] or [ALL]


def _package_digest(folder: Path) -> str:
    """RECORD has the hash of each file, so two commits with the same version differ too.

    The names of its modules follow, unless Python or another package may load it without knowing them.
    """
    record, plugins = folder / "RECORD", folder / "entry_points.txt"
    lines = record.read_bytes().splitlines() if record.is_file() else []
    digest = digest_of(folder.name.encode() + b"".join(sorted(line for line in lines if b"=" in line)))
    tops = {re.split(rb"[/,]", line)[0].decode(errors="replace") for line in lines}
    groups = set(re.findall(rb"(?m)^\[(.*)]", plugins.read_bytes())) if plugins.is_file() else set()
    if not tops or any(top.endswith(".pth") for top in tops) or groups - _SCRIPTS:
        return digest
    modules = {top.partition(".")[0] for top in tops - {folder.name}} - {"", "__pycache__"}
    return " ".join([digest, *sorted(map(library_name, {folder.stem.partition("-")[0], *modules}))])

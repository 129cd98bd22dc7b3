"""What an import needs to know about the other database. Any role that can read the tables can read all of it."""

import os
import re
from typing import Final

import msgspec

from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql.imports.clients import Clients, Place
from quorate.postgresql.session import quoted_text

_CONNECT_TIMEOUT_S: Final = 15
# As libpq splits both forms. Source: "Connection Strings" in the manual of PostgreSQL.
_URL: Final = re.compile(r"(?s)postgres(?:ql)?://(?:[^@/]*@)?(?P<hosts>[^/?]*)(?P<rest>.*)")
_KEYWORDS: Final = re.compile(r"(?s)(?:\s*+[a-z_]++\s*+=\s*+(?:'(?:\\.|[^'\\])*+'|(?!')(?:\\.|\S)*+))++\s*")
_ADVICE: Final = "In a password, write @ as %40, / as %2F and % as %25, or give it in PGPASSWORD instead"
RESULT_SETTINGS: Final = (
    *("TimeZone", "DateStyle", "IntervalStyle"),
    *("search_path", "default_text_search_config", "default_transaction_isolation"),
)
"""Those that change the results of statements. Of the settings of the whole server, only these count."""
# `to_json` gives the columns of `pg_database` that this version has.
_FACTS: Final = f"""SET search_path = pg_catalog;
SELECT json_build_object(
  'version', current_setting('server_version_num')::int / 10000,
  'minor_version', current_setting('server_version_num')::int % 100,
  'database', to_json(d),
  'encoding', pg_encoding_to_char(d.encoding),
  'size_bytes', pg_database_size(d.oid),
  'schema_bytes', (SELECT json_object_agg(nspname, page_count * current_setting('block_size')::int) FROM (
    SELECT nspname, sum(c.relpages::bigint + coalesce(t.relpages, 0)) AS page_count FROM pg_class c
    JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_class t ON t.oid = c.reltoastrelid GROUP BY 1) AS sizes),
  'extensions', ARRAY(SELECT ARRAY[extname, nspname] FROM pg_extension e JOIN pg_namespace n ON n.oid = extnamespace
    ORDER BY e.oid),
  'extension_schema_oids', (SELECT coalesce(json_object_agg(extname, extnamespace::text), '{{}}') FROM pg_extension),
  'extension_tables', ARRAY(SELECT ARRAY[extname::text, unnest(extconfig)::regclass::text] FROM pg_extension),
  'server_settings', ARRAY(SELECT name || '=' || reset_val FROM pg_settings
    WHERE name IN ({", ".join(map(quoted_text, RESULT_SETTINGS))})
    AND source <> 'client' AND NOT EXISTS (SELECT FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole,
      unnest(setconfig) AS own WHERE rolname = session_user AND setdatabase IN (0, d.oid)
      AND lower(split_part(own, '=', 1)) = lower(name))),
  'settings', ARRAY(SELECT ARRAY[coalesce(rolname::text, ''), unnest(setconfig)] FROM pg_db_role_setting
    LEFT JOIN pg_roles r ON r.oid = setrole WHERE setdatabase IN (0, d.oid) ORDER BY setrole, setdatabase),
  'logins', ARRAY(SELECT rolname FROM pg_roles WHERE rolcanlogin AND has_database_privilege(oid, d.oid, 'CONNECT')),
  'table_owner', coalesce((SELECT rolname FROM pg_tables JOIN pg_roles ON rolname = tableowner
    WHERE schemaname !~ '^pg_' AND schemaname <> 'information_schema' AND rolcanlogin
    GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 1), session_user),
  'policy_roles', ARRAY(SELECT DISTINCT rolname FROM pg_policy JOIN pg_roles r ON r.oid = ANY (polroles)),
  'policy_tables', ARRAY(SELECT ARRAY[nspname::text, c.oid::regclass::text]
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relrowsecurity AND (NOT relforcerowsecurity OR EXISTS (SELECT FROM pg_policy p
      WHERE polrelid = c.oid AND polroles <> '{{0}}' AND to_json(p) ->> 'polpermissive' = 'false'))
    ORDER BY 1),
  'role_policy_tables', ARRAY(SELECT DISTINCT ARRAY[nspname::text, c.oid::regclass::text]
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_policy ON polrelid = c.oid
    WHERE relrowsecurity AND relforcerowsecurity AND polroles <> '{{0}}' ORDER BY 1),
  'private_functions', ARRAY(SELECT ARRAY[nspname::text, p.oid::regprocedure::text]
    FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
    WHERE nspname <> 'pg_catalog' AND proacl IS NOT NULL AND NOT has_function_privilege('public', p.oid, 'EXECUTE')
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')
    ORDER BY 1),
  'has_private_public_schema', EXISTS (SELECT FROM pg_namespace
    WHERE nspname = 'public' AND NOT has_schema_privilege('public', oid, 'USAGE')),
  'has_private_new_functions', EXISTS (SELECT FROM pg_default_acl WHERE defaclnamespace = 0 AND defaclobjtype = 'f'
    AND NOT EXISTS (SELECT FROM aclexplode(defaclacl) WHERE grantee = 0)),
  'other_roles', ARRAY(SELECT DISTINCT rolname FROM pg_shdepend JOIN pg_roles r ON r.oid = refobjid
    WHERE dbid = d.oid AND r.oid <> d.datdba AND rolname <> session_user ORDER BY 1),
  'session_count', (SELECT count(*) FROM pg_stat_activity
    WHERE datid = d.oid AND pid <> pg_backend_pid() AND usename IS NOT NULL)
) FROM pg_database d WHERE datname = current_database()"""


class _Database(msgspec.Struct, frozen=True):
    datname: str
    datcollate: str
    datctype: str
    # "c" is the C library, "i" is ICU, and "b" is built in. The locale of the latter two is in one of the next columns.
    datlocprovider: str = "c"
    daticulocale: str | None = None
    datlocale: str | None = None
    daticurules: str | None = None


class Facts(msgspec.Struct, frozen=True):
    """The description of a database."""

    version: int
    minor_version: int
    database: _Database
    encoding: str
    size_bytes: int
    # By name, as of the last VACUUM or ANALYZE. The exact sizes would wait for the locks on the tables.
    schema_bytes: dict[str, int]
    # The name and the schema of each, in the order of their creation.
    extensions: list[tuple[str, str]]
    # By the name of the extension.
    extension_schema_oids: dict[str, str]
    # The tables of extensions whose rows a dump has, each after the name of its extension.
    extension_tables: list[tuple[str, str]]
    # Those of the server and the database that the login does not override, as name=value.
    server_settings: list[str]
    # Those of the database and of roles, each after its role or "". A later one prevails.
    settings: list[tuple[str, str]]
    # The roles that can connect; and the one of them that owns the most tables.
    logins: list[str]
    table_owner: str
    policy_roles: list[str]
    # The tables whose policies would not restrict a new owner, each after its schema: those without FORCE, and those
    # with a restrictive policy for certain roles.
    policy_tables: list[tuple[str, str]]
    # The tables with FORCE and a policy for certain roles, in the same form. A new owner may see fewer of their rows.
    role_policy_tables: list[tuple[str, str]]
    # The functions and procedures that not every role may run, in the same form; without those of extensions.
    private_functions: list[tuple[str, str]]
    # Whether not every role may use the schema `public`, and run the functions that some role creates later.
    has_private_public_schema: bool
    has_private_new_functions: bool
    # The roles that own objects or have privileges, besides the login and the owner of the database.
    other_roles: list[str]
    session_count: int

    def application_role(self, owner: str) -> str:
        """Return the role that the owner of the copy replaces: its namesake, or else the owner of the tables."""
        return owner if owner in self.logins else self.table_owner


def source_at(connection: str) -> Place:
    """Return the place of a URL, or of a list of key=value. The user's own variables, such as PGPASSWORD, complete it.

    Raises:
        UsageError: libpq would misread it. Its own message would show a part of the password.
    """
    if url := _URL.fullmatch(connection):
        if "@" in url["hosts"] or re.search("%(?![0-9A-Fa-f]{2})", connection):
            raise UsageError(f"the URL of the source is not valid. {_ADVICE}")
    elif not _KEYWORDS.fullmatch(connection):
        raise UsageError(
            'the source must be a URL that begins with postgresql://, or a list such as "host=db user=me '
            "password='two words'\"; the embedded tables move in with `quorate sql DATABASE --export URL`"
        )
    return Place("the source", connection, {"PGCONNECT_TIMEOUT": str(_CONNECT_TIMEOUT_S), **os.environ})


def read_facts(clients: Clients, source: Place) -> Facts:
    """Ask the database. Raise Refused if that fails."""
    try:
        return msgspec.json.decode(clients.query(source, _FACTS), type=Facts)
    except Refused:
        # After a bare / in the password, libpq takes its parts for the host, the port and the database, and names them.
        if (url := _URL.fullmatch(source.connection)) and "@" in url["rest"].partition("=")[0]:
            raise Refused(f"the source cannot be read, and its URL has an @ after the host. {_ADVICE}") from None
        raise


def locale_options(facts: Facts, *, has_utf8_locale: bool) -> tuple[str, str]:
    """Return the options of CREATE DATABASE that keep the encoding and the order of text, and a note or "".

    A locale of the C library would have to be installed on every node, and its order changes with that library. So it
    is replaced by the locale of ICU for the same language.

    Args:
        facts: those of the source.
        has_utf8_locale: whether the target has the locale C.UTF-8, in which letters beyond ASCII have a case.
    """
    database, note = facts.database, ""
    letters = "C.UTF-8" if has_utf8_locale and facts.encoding == "UTF8" else "C"
    locale = database.datlocale or database.daticulocale or ""
    if database.datlocprovider != "c":
        provider = "icu ICU_LOCALE" if database.datlocprovider == "i" else "builtin BUILTIN_LOCALE"
        provider += f" {quoted_text(locale)}"
        if database.daticurules:
            provider += f" ICU_RULES {quoted_text(database.daticurules)}"
    elif re.fullmatch(r"POSIX|C(\..*)?", database.datcollate):
        provider = "libc"
        if database.datctype in ("C", "POSIX"):
            letters = "C"
    elif facts.encoding == "SQL_ASCII":
        provider, note = "libc", f"text is sorted by its bytes here, and by {database.datcollate} in the source"
    else:
        language = re.match(r"[a-z]{2,3}_[A-Z]{2}", database.datcollate)
        locale = language[0].replace("_", "-") if language else "und"
        provider = f"icu ICU_LOCALE '{locale}'"
        note = (
            f"text is sorted by ICU's {locale} here, and by {database.datcollate} in the source; "
            "the order of spaces and punctuation may differ"
        )
    encoding = quoted_text(facts.encoding)
    return (
        f"TEMPLATE template0 ENCODING {encoding} LC_COLLATE 'C' LC_CTYPE '{letters}' LOCALE_PROVIDER {provider}",
        note,
    )

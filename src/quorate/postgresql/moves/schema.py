"""Whether both sides have the same definitions. No stream carries them, and the fence does not stop their change.

Each side describes its objects. The shape of an object, such as the type of a column, has the same text on any server.
Its wording does not: a dump and another version both change the parentheses and casts of an expression. So wordings are
compared without those. What differs all the same right after the dump is stored as accepted.
"""

import hashlib
import re
from collections.abc import Collection
from typing import Final, NamedTuple

from quorate.postgresql.moves.indexes import IS_LEFTOVER
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.record import Scope
from quorate.postgresql.moves.side import FENCE, in_scope, text_array

# The columns are the name of an object, that of a part of it, its shape and its wording.
_DESCRIPTION: Final = f"""WITH r AS (SELECT c.*, 'the ' || CASE relkind WHEN 'S' THEN 'sequence ' WHEN 'v' THEN 'view '
    WHEN 'm' THEN 'materialized view ' WHEN 'c' THEN 'type ' ELSE 'table ' END || nspname || '.' || relname AS title
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p', 'f', 'v', 'm', 'S', 'c') AND {{of_relations}} AND NOT EXISTS (SELECT FROM pg_depend
    WHERE classid = 'pg_type'::regclass AND objid = reltype AND deptype = 'e'))
SELECT title, '', concat_ws(' ', relkind, CASE relkind WHEN 'r' THEN relpersistence::text || relreplident::text END,
    relrowsecurity, relforcerowsecurity,
    (SELECT ROW(format_type(seqtypid, -1), seqincrement, seqmin, seqmax, seqcycle)
      FROM pg_sequence WHERE seqrelid = r.oid),
    ARRAY(SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = r.oid ORDER BY inhseqno)),
  concat_ws(' ', CASE WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(r.oid)
    WHEN relkind = 'p' THEN pg_get_partkeydef(r.oid) END, pg_get_expr(relpartbound, r.oid)) FROM r
UNION ALL SELECT title, 'the column ' || attname, concat_ws(' ', format_type(atttypid, atttypmod), attnotnull,
    attidentity, attgenerated, nullif(attcollation, 0)::regcollation), pg_get_expr(adbin, adrelid)
  FROM r JOIN pg_attribute ON attrelid = r.oid LEFT JOIN pg_attrdef ON adrelid = r.oid AND adnum = attnum
  WHERE attnum > 0 AND NOT attisdropped AND relkind IN ('r', 'p', 'f', 'c')
UNION ALL SELECT title, 'the constraint ' || conname, contype::text, pg_get_constraintdef(k.oid)
  FROM r JOIN pg_constraint k ON conrelid = r.oid WHERE contype NOT IN ('n', 't') AND conparentid = 0
UNION ALL SELECT title, 'the index ' || i.relname, indisunique::text, pg_get_indexdef(i.oid)
  FROM r JOIN pg_index ON indrelid = r.oid JOIN pg_class i ON i.oid = indexrelid WHERE {{of_indexes}}
UNION ALL SELECT title, 'the trigger ' || tgname, tgenabled::text, pg_get_triggerdef(t.oid)
  FROM r JOIN pg_trigger t ON tgrelid = r.oid WHERE NOT tgisinternal AND tgparentid = 0 AND tgname <> '{FENCE}'
UNION ALL SELECT title, 'the policy ' || polname, polcmd::text || polpermissive,
    concat_ws(' ', pg_get_expr(polqual, r.oid), pg_get_expr(polwithcheck, r.oid))
  FROM r JOIN pg_policy ON polrelid = r.oid
UNION ALL SELECT title, 'the rule ' || rulename, '', pg_get_ruledef(w.oid)
  FROM r JOIN pg_rewrite w ON ev_class = r.oid WHERE rulename <> '_RETURN'
UNION ALL SELECT format('the function %s.%s(%s)', nspname, proname, replace(oidvectortypes(proargtypes), '"', '')), '',
    prokind::text, concat_ws(' ', md5(prosrc), pg_get_function_sqlbody(p.oid), pg_get_function_result(p.oid),
    prosecdef, provolatile)
  FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace WHERE {{of_functions}}
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'i')
UNION ALL SELECT format('the type %s.%s', nspname, typname), '',
    concat_ws(' ', format_type(nullif(typbasetype, 0), typtypmod), typnotnull,
      ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder)),
    (SELECT string_agg(pg_get_constraintdef(oid), ' ' ORDER BY conname)
      FROM pg_constraint WHERE contypid = t.oid AND contype = 'c')
  FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace WHERE typtype IN ('e', 'd', 'r') AND {{of_types}}
UNION ALL SELECT 'the extension ' || extname, '', '', '' FROM pg_extension WHERE extname <> ALL ({{extensions}})"""
# Vacuum, TRUNCATE and REFRESH change the row of a relation in `pg_class`, so its values count there, and not its xmin.
_STAMP: Final = """WITH temporary AS (SELECT oid FROM pg_class WHERE relpersistence = 't')
SELECT count(*) || ' ' || sum(mark) FROM (
  SELECT hashtext(ROW(oid, relname, relnamespace, relpersistence, relreplident, relrowsecurity,
    relforcerowsecurity)::text) FROM pg_class WHERE relpersistence <> 't' AND relkind NOT IN ('t', 'i')
  UNION ALL SELECT xmin::text::bigint FROM pg_attribute WHERE attnum > 0 AND attrelid NOT IN (TABLE temporary)
  UNION ALL SELECT xmin::text::bigint FROM pg_proc WHERE proname <> '{fence}'
  {others}) AS marks (mark)""".format(
    fence=FENCE,
    others=" ".join(
        f"UNION ALL SELECT xmin::text::bigint FROM {catalog} WHERE {relation} NOT IN (TABLE temporary)"
        for catalog, relation in {
            "pg_attrdef": "adrelid",
            "pg_constraint": "conrelid",
            "pg_enum": "0",
            "pg_extension": "0",
            "pg_index": "indrelid",
            "pg_inherits": "inhrelid",
            "pg_namespace": "0",
            "pg_policy": "polrelid",
            "pg_publication_rel": "prrelid",
            "pg_rewrite": "ev_class",
            "pg_sequence": "seqrelid",
            "pg_trigger": "tgrelid",
        }.items()
    ),
)
_STAMP_OF_ROWS: Final = f"""WITH tables AS (SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p') AND {{}})
SELECT count(*) || '/' || coalesce(sum(xmin::text::bigint), 0) FROM (
  SELECT xmin FROM pg_attribute WHERE attnum > 0 AND attrelid IN (TABLE tables)
  UNION ALL SELECT xmin FROM pg_inherits WHERE inhrelid IN (TABLE tables)
  UNION ALL SELECT xmin FROM pg_trigger WHERE tgname = '{FENCE}') AS versions"""
_CAST: Final = r"::(?:character varying|double precision|time(?:stamp)? with(?:out)? time zone|[\w.]+)(?:\[\])?"
_NOISE: Final = re.compile(rf"{_CAST}|\b[a-z_]\w*\.(?=\w)|[()\s]")


class _Name(NamedTuple):
    whole: str
    part: str

    def __str__(self) -> str:
        return f"{self.part} of {self.whole}" if self.part else self.whole


class _Definition(NamedTuple):
    shape: str
    wording: str


Description = dict[_Name, _Definition]


class Difference(NamedTuple):
    """An object that is not the same on both sides."""

    text: str
    # What `Plan.accepted` stores. It changes with either side's definition.
    key: str
    is_of_wording: bool


def describe(link: Link, scope: Scope, *, has_postponed_indexes: bool = False) -> Description:
    """Return the objects of a database. This takes some seconds for 10,000 tables."""
    query = _DESCRIPTION.format(
        of_relations=in_scope(scope),
        of_indexes=f"indisvalid OR NOT {IS_LEFTOVER}" if has_postponed_indexes else "indisvalid",
        of_functions=in_scope(scope, "pg_proc", "p.oid"),
        of_types=in_scope(scope, "pg_type", "t.oid"),
        extensions=text_array(scope.excluded_extensions),
    )
    # Which names need quotes depends on the version.
    return {
        _Name(whole, part): _Definition(shape.replace('"', ""), _NOISE.sub("", (wording or "").replace('"', "")))
        for whole, part, shape, wording in link.rows(query)
    }


def stamp(link: Link) -> str:
    """Return a text that changes with the description, the fences or the publications, and is much faster to get."""
    return str(link.value(_STAMP))


def stamp_of_rows(link: Link, scope: Scope) -> str:
    """Return a text that changes with each statement that may have changed rows past the stream or the fence.

    A column that is dropped and added again has its old shape, and so has a trigger that was disabled for a while.
    But their rows in the catalogs are new.
    """
    return str(link.value(_STAMP_OF_ROWS.format(in_scope(scope))))


def differences(source: Description, cluster: Description, accepted: Collection[str] = ()) -> list[Difference]:
    """Return those that are not accepted."""
    found, accepted = [], set(accepted)
    for name in sorted(name for name in source.keys() | cluster.keys() if source.get(name) != cluster.get(name)):
        whole = _Name(name.whole, "")
        if name.part and not (whole in source and whole in cluster):
            continue
        if name in source and name in cluster:
            text, is_of_wording = f"{name} differs", source[name].shape == cluster[name].shape
        else:
            text, is_of_wording = f"{name} is only in the {'source' if name in source else 'cluster'}", False
        key = hashlib.sha256(repr((*name, source.get(name), cluster.get(name))).encode()).hexdigest()[:12]
        if key not in accepted:
            found.append(Difference(text, key, is_of_wording))
    return found

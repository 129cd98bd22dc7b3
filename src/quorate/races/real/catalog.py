"""The schema of a PostgreSQL database, as far as a proof needs it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.races.real.footprints import Consequences, Footprint
from quorate.sqlbase.core import quoted

Query: TypeAlias = Callable[[str], list[Any]]

_OWN_SCHEMAS: Final = "(SELECT oid FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname != 'information_schema')"
_RELATIONS: Final = f"""
SELECT c.oid, c.relname, format('%s.%I', c.relnamespace::regnamespace, c.relname), c.relkind::text,
    coalesce((SELECT relname FROM pg_class WHERE oid = pg_partition_root(c.oid)), c.relname),
    has_schema_privilege(c.relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')
        AND NOT row_security_active(c.oid)
FROM pg_class c WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relnamespace IN {_OWN_SCHEMAS} ORDER BY 3"""
_COLUMNS: Final = """
SELECT attrelid, attname, format_type(atttypid, atttypmod), attgenerated != '', pg_get_expr(adbin, adrelid),
    (SELECT collname FROM pg_collation WHERE oid = attcollation AND NOT collisdeterministic), attidentity != ''
FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attnum > 0 AND NOT attisdropped AND attrelid >= 16384 ORDER BY attnum"""
_CONSTRAINTS: Final = """
SELECT conrelid, contype::text, pg_get_constraintdef(oid), confrelid,
    ARRAY(SELECT (SELECT attname::text FROM pg_attribute WHERE (attrelid, attnum) = (conrelid, n))
        FROM unnest(conkey) n),
    ARRAY(SELECT (SELECT attname::text FROM pg_attribute WHERE (attrelid, attnum) = (confrelid, n))
        FROM unnest(confkey) n),
    condeferrable AND confdeltype = 'a', confdeltype NOT IN ('a', 'r') OR confupdtype NOT IN ('a', 'r')
FROM pg_constraint WHERE contype IN ('p', 'u', 'f', 'x', 'c') AND conrelid >= 16384 ORDER BY conname"""
_UNIQUE_INDEXES: Final = """
SELECT indrelid, pg_get_indexdef(indexrelid) FROM pg_index WHERE indisunique AND indrelid >= 16384
    AND indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype IN ('p', 'u'))"""
_SEQUENCES: Final = """
SELECT attrelid, attname, seqrelid FROM pg_sequence, pg_attribute, (
    SELECT refobjid, refobjsubid, objid FROM pg_depend WHERE classid = 'pg_class'::regclass
    UNION SELECT adrelid, adnum, refobjid FROM pg_depend JOIN pg_attrdef ON oid = objid
    WHERE classid = 'pg_attrdef'::regclass
) AS used (owner, number, sequence) WHERE (attrelid, attnum, seqrelid) = (owner, number, sequence)"""
_TRIGGERS: Final = """
SELECT tgrelid, tgname, tgenabled = 'A', proname FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid
WHERE tgenabled IN ('O', 'A') AND (NOT tgisinternal OR tgconstraint = 0)"""
_RULES: Final = """
SELECT ev_class, rulename, ev_enabled = 'A', pg_get_ruledef(oid) FROM pg_rewrite
WHERE ev_enabled IN ('O', 'A') AND ev_class >= 16384"""
_POLICIES: Final = """
SELECT polrelid, concat(pg_get_expr(polqual, polrelid), ' ', pg_get_expr(polwithcheck, polrelid)) FROM pg_policy"""
# The compiled functions of extensions compute values, unless they are triggers.
_FUNCTIONS: Final = f"""
SELECT proname, lanname IN ('sql', 'plpgsql') AND prosrc != '', prosrc
FROM pg_proc JOIN pg_language l ON l.oid = prolang
WHERE pronamespace IN {_OWN_SCHEMAS} AND provolatile != 'i'
    AND (lanname NOT IN ('c', 'internal') OR prorettype = 'trigger'::regtype)"""


class Referrer(NamedTuple):
    """A foreign key that acts or fails at once if the row to which it refers is deleted."""

    table: "Relation"
    columns: list[str]
    parent_columns: list[str]


@dataclass(eq=False)
class Relation:
    """A table, view or sequence."""

    # As a footprint has it.
    name: str
    # With its schema and quotes.
    sql: str
    # The `relkind` of PostgreSQL.
    kind: str
    # As the card has it. For a partition it is the name of the whole table.
    subject: str
    is_readable: bool
    types: dict[str, str] = field(default_factory=dict)
    insertable: list[str] = field(default_factory=list)
    primary_key: list[str] = field(default_factory=list)
    # Its columns and constraints, as in CREATE TABLE.
    parts: list[str] = field(default_factory=list)
    # Column → the sequence that fills it.
    sequences: dict[str, "Relation"] = field(default_factory=dict)
    # Column → the table and column to which it refers.
    parents: dict[str, tuple["Relation", str]] = field(default_factory=dict)
    referrers: list[Referrer] = field(default_factory=list)
    partitions: list["Relation"] = field(default_factory=list)
    # Such as `TRIGGER "audit"` → the words that enable it.
    reactions: dict[str, str] = field(default_factory=dict)

    def family(self) -> list["Relation"]:
        """Return it with all its partitions."""
        if self.kind == "p":
            return [self, *(one for partition in self.partitions for one in partition.family())]
        return [self]


class Catalog:
    """See the module."""

    def __init__(self, query: Query) -> None:
        self._query = query
        self._by_oid = {oid: Relation(name.lower(), *rest) for oid, name, *rest in query(_RELATIONS)}
        self.relations = list(self._by_oid.values())
        self.names = {one.name for one in self.relations}
        self.consequences = Consequences()
        self._read_columns()
        self._read_partitions()
        self._read_constraints()
        self._read_code()

    def _about_relations(self, sql: str) -> list[Any]:
        return [(self._by_oid[oid], *rest) for oid, *rest in self._query(sql) if oid in self._by_oid]

    def _read_columns(self) -> None:
        for table, column, kind, is_generated, default, collation, is_identity in self._about_relations(_COLUMNS):
            table.types[column] = kind
            definition = f"{quoted(column)} {kind}"
            if collation:
                definition += f" COLLATE {quoted(collation)}"
            if is_identity:
                definition += " GENERATED BY DEFAULT AS IDENTITY"
            if is_generated:
                definition += f" GENERATED ALWAYS AS ({default}) STORED"
            else:
                table.insertable.append(column)
                if default:
                    definition += f" DEFAULT ({default})"
                    self.consequences.of_write[table.name].calls |= Footprint.of(default).calls - {"nextval"}
            table.parts.append(definition)
        for table, column, oid in self._about_relations(_SEQUENCES):
            table.sequences[column] = self._by_oid[oid]

    def _read_partitions(self) -> None:
        for parent, oid in self._about_relations("SELECT inhparent, inhrelid FROM pg_inherits ORDER BY 1"):
            if child := self._by_oid.get(oid):
                parent.partitions.append(child)
                child.sequences = parent.sequences | child.sequences
                self.consequences.of_name[parent.name].names.add(child.name)
                self.consequences.of_write[parent.name].targets.add(child.name)

    def _read_constraints(self) -> None:
        for table, kind, text, oid, columns, others, can_wait, has_action in self._about_relations(_CONSTRAINTS):
            table.parts.append(text)
            if kind == "p":
                table.primary_key = columns
            elif kind == "c":
                self.consequences.of_write[table.name].calls |= Footprint.of(text).calls
            elif kind == "f":
                parent = self._by_oid[oid]
                table.parents |= {column: (parent, other) for column, other in zip(columns, others, strict=True)}
                if has_action:
                    self.consequences.of_write[parent.name].targets.add(table.name)
                if not can_wait:
                    parent.referrers += [Referrer(one, columns, others) for one in table.family()]

    def _read_code(self) -> None:
        known = self.consequences
        for name, is_readable, body in self._query(_FUNCTIONS):
            known.of_call[name.lower()].add(Footprint.of(body) if is_readable else Footprint(is_opaque=True))
        for table, name, is_always, function in self._about_relations(_TRIGGERS):
            table.reactions[f"TRIGGER {quoted(name)}"] = "ENABLE ALWAYS" if is_always else "ENABLE"
            known.of_write[table.name].calls.add(function.lower())
        for table, name, is_always, text in self._about_relations(_RULES):
            footprint = Footprint.of(text.removeprefix("CREATE "))
            if name == "_RETURN":  # the query of a view
                known.of_name[table.name].add(footprint)
                known.of_write[table.name].targets |= footprint.names & self.names
            else:
                table.reactions[f"RULE {quoted(name)}"] = "ENABLE ALWAYS" if is_always else "ENABLE"
                known.of_write[table.name].add(footprint)
        for table, text in self._about_relations(_POLICIES):
            known.of_name[table.name].add(Footprint.of(text))

    def entries(self) -> list[tuple[str, str, str]]:
        """Return the schema as `Tables` takes it. A view or trigger is given as the names of what it can reach."""
        found = [("index", table.name, text) for table, text in self._about_relations(_UNIQUE_INDEXES)]
        for one in self.relations:
            if one.kind not in ("v", "S"):
                found.append(("table", one.name, f"CREATE TABLE {quoted(one.name)} ({', '.join(one.parts)})"))
            if one.name in self.consequences.of_name:
                reading = self.consequences.closure(Footprint(names={one.name}))
                found.append(("view", one.name, self._listed(reading)))
            writing = self.consequences.closure(Footprint(targets={one.name}))
            if one.reactions or writing.names:
                found.append(("trigger", one.name, self._listed(writing)))
        return found

    def _listed(self, footprint: Footprint) -> str:
        return " ".join(map(quoted, sorted((footprint.names | footprint.targets) & self.names)))

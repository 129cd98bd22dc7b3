"""Functions, DO blocks and triggers.

The plan decides in which order a statement finds its rows. So a BEFORE trigger for rows reads no table, and each
trigger only adds to the log.
"""

from dataclasses import replace

from tests.contract.postgresql.generator import changes
from tests.contract.postgresql.generator.fragments import listed, optional, some_of, sql, words
from tests.contract.postgresql.generator.scopes import Forms, Operand, columns_of
from tests.contract.postgresql.generator.terms import condition, constant, term
from tests.contract.postgresql.generator.vocabulary import TYPES

# Each form takes the operands that it may assign, and a function that generates an instruction with an effect.
instruction = Forms()


def _body(scope, targets, effect):
    return some_of([sql("{};", instruction(scope, targets, effect)) for _ in scope.dice.times(1, 2)], " ")


@instruction.add(6)
def with_effect(scope, _targets, effect):
    return effect(scope)


@instruction.add(6)
def assignment(scope, targets, _effect):
    target = scope.dice.choice(targets)
    value = term(scope, target.type)
    forms = [
        words(target.sql, ":=", value),
        words("SELECT", value, "INTO", target.sql, "WHERE", condition(scope)),
        words("EXECUTE 'SELECT $1' INTO", target.sql, "USING", value),
    ]
    return scope.dice.choices(forms, [6, 3, 1])[0]


@instruction.add(1)
def bits(scope, *_):
    dice = scope.dice
    string = sql("B'{}' || CAST({} AS bit({}))", f"{dice.randint(0, 9):03b}", term(scope, "int"), dice.randint(1, 9))
    number = sql("({})::bit({})::int", string, dice.randint(1, 12))
    return sql("v_int := get_byte(set_byte(int8send({}), {}, v_int), 7)", number, dice.randint(4, 7))


@instruction.add(1)
def branches(scope, *rest):
    template = scope.dice.choice(
        ["IF ({}) THEN {} ELSIF ({}) THEN {} END IF", "CASE WHEN ({}) THEN {} WHEN ({}) THEN {} ELSE END CASE"]
    )
    return sql(template, condition(scope), _body(scope, *rest), condition(scope), _body(scope, *rest))


@instruction.add(1)
def loop(scope, *rest):
    head = scope.dice.choice(
        ["FOR v_int IN 1..2", "FOREACH v_int IN ARRAY ARRAY[3, NULL]", "FOR v_int IN VALUES (4), (0)"]
    )
    jump = optional(scope.dice.choice(["EXIT WHEN {};", "CONTINUE WHEN {};"]), condition(scope))
    return words(head, "LOOP", jump, _body(scope, *rest), "END LOOP")


@instruction.add(1)
def handled(scope, *rest):
    template = "BEGIN {} IF ({}) THEN RAISE 'no'; END IF; EXCEPTION WHEN OTHERS THEN {} END"
    return sql(template, _body(scope, *rest), condition(scope), _body(scope, *rest))


def _block(scope, fields, effect, ending):
    variables = [Operand(f"v_{name}", name, "variables") for name in scope.types]
    declarations = [words(one.sql, TYPES[one.type].sql, ":=", constant(scope, one.type), ";") for one in variables]
    inner = replace(scope, own=(*scope.own, *variables, Operand("FOUND", "bool", "variables")))
    body = [_body(inner, [*variables, *fields, *fields], effect) for _ in range(2)]
    return words("$body$ DECLARE", *declarations, "BEGIN", *body, ending(inner), "; END $body$")


def _logged(scope):
    return sql("INSERT INTO log VALUES ({}, CAST({} AS int), 'seen')", term(scope, "int"), condition(scope))


def do_block(scope):
    def write(inner):
        form = inner.dice.choice([changes.change_of_reference, plain_update])
        return form(inner, inner.dice.choice(inner.tables))

    return words("DO", _block(scope, [], lambda inner: inner.dice.choice([write, _logged])(inner), _logged))


def plain_update(scope, table):
    rows = scope.seeing(scope.own + columns_of(table))
    name = scope.dice.choice(list(table.columns)[3:])
    found = condition(rows)
    if scope.dice.chance(0.3):
        found = sql("ctid IN (SELECT ctid FROM {} WHERE {})", table.name, found)
    return words(f"UPDATE {table.name} SET {name} =", term(rows, table.columns[name]), "WHERE", found)


def function_and_query(scope):
    dice = scope.dice
    name = dice.name("f")
    result = scope.any_type()
    arguments = [Operand(f"p_{one}", one, "variables") for one in dice.some(scope.types, 3)]
    inner = scope.seeing(arguments)

    def returned(visible):
        return words("RETURN", term(visible, result))

    body = dice.choice(
        [
            returned(inner),
            words("LANGUAGE sql AS $body$ SELECT", term(inner, result), "$body$"),
            words("LANGUAGE plpgsql AS", _block(inner, [], returned, returned)),
        ]
    )
    heading = listed(words(one.sql, TYPES[one.type].sql) for one in arguments)
    definition = words(
        f"CREATE FUNCTION {name}(", heading, ") RETURNS", TYPES[result].sql, dice.choice(["", "STRICT"]), body
    )
    table = dice.choice(scope.tables)
    rows = scope.seeing(columns_of(table))
    given = listed(sql("CAST({} AS {})", term(rows, one.type), TYPES[one.type].sql) for one in arguments)
    return definition, words(f"SELECT id, {name}(", given, f") FROM {table.name}")


def trigger(scope, table, *, has_keys):
    """With foreign keys, the tables also change between the AFTER triggers, and no row may be skipped."""
    dice = scope.dice
    name = dice.name(dice.choice("stu"))
    events = dice.some(["INSERT", "DELETE", dice.choice(["UPDATE", "UPDATE", "UPDATE OF n, up"])], 3)
    kind = dice.choice(["before", "before", "after", "deferred", "statement"])
    if kind == "statement" and has_keys:
        kind = "after"
    sides = [side for side, lacking in (("old", "INSERT"), ("new", "DELETE")) if lacking not in events]
    rows = scope.seeing(columns_of(table, "old") + columns_of(table, "new"))
    head = f"TRIGGER {name} {'BEFORE' if kind == 'before' else 'AFTER'} {' OR '.join(events)} ON {table.name}"
    ending = (
        "INSERT INTO log VALUES (old.id, (new).id, TG_NAME || TG_OP || pg_trigger_depth()); RETURN coalesce(new, old)"
    )
    effect = _logged
    fields = []
    if kind == "before" or has_keys:
        rows = replace(rows, query_depth=0)
    if kind == "before" and "DELETE" not in events:
        fields = columns_of(table, "new")[3:]
    if kind == "before" and not has_keys and dice.chance(0.5):
        effect = _skip
        ending = "RETURN coalesce(new, old)"
    if kind == "deferred":
        head = f"CONSTRAINT {head} INITIALLY DEFERRED"
    if kind != "statement":
        visible = scope.seeing([one for side in sides for one in columns_of(table, side)]).local()
        head = words(head, "FOR EACH ROW", optional("WHEN ({})", condition(visible)) if dice.chance(0.3) else "")
    elif len(events) == 1 and " " not in events[0]:
        head += f" REFERENCING {dice.choice(sides)} TABLE AS changed"
        rows = rows.with_relation(table._replace(name="changed", is_table=False))
        ending = f"INSERT INTO log SELECT id, n, 'changed' FROM changed; {ending}"
    body = _block(rows, fields, effect, lambda _: ending)
    return words(
        f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS",
        body,
        "; CREATE",
        head,
        f"EXECUTE FUNCTION {name}()",
    )


def _skip(scope):
    return sql("IF ({}) AND coalesce(new.id, old.id) % 2 = 0 THEN RETURN NULL; END IF", condition(scope))

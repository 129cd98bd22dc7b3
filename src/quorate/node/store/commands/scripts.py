"""EVAL and SCRIPT. Every replica runs a script; the cache of scripts is replicated in the cluster's own database."""

from typing import TYPE_CHECKING, Final

from quorate.base.common.limits import LOOKED_UP, SCRIPT_BYTES_MAX, SCRIPT_COUNT_MAX
from quorate.base.common.numbers import integer
from quorate.base.common.reply import OK, CommandError, Reply, ReplyError, printable
from quorate.base.datatypes.values import List
from quorate.node.store.command import Where, family
from quorate.node.store.lua.calls import Calls
from quorate.node.store.lua.exact import engine as exact
from quorate.node.store.lua.host import Host, sha1_hex
from quorate.node.store.lua.interpreter import Interpreter
from quorate.node.store.lua.translated.engine import Engine
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import Undo

if TYPE_CHECKING:
    from quorate.node.store.access import Guard

command = family("scripting", Where.ORDERED)

NOT_BUSY: Final = ReplyError("NOTBUSY", "No scripts in execution right now.")
SCRIPT_PREFIX: Final = b"script:"
# The names of all cached scripts, oldest first.
_NAMES: Final = b"scripts"
_START_ELEMENT_COUNT: Final = 20
_FLAGS: Final = (b"", b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys")


def _interpreter(space: Space) -> Host:
    store = space.store
    kind = exact.ExactEngine if store.format >= exact.FORMAT else Engine if store.format >= 3 else Interpreter
    if not isinstance(store.interpreter, Host) or type(store.interpreter) is not kind:
        store.interpreter = kind(store)
    return store.interpreter


def _cached(space: Space, name: bytes) -> bytes | None:
    entry = space.store.system_space.find_as(SCRIPT_PREFIX + name.lower(), bytes) if len(name) == 40 else None
    return None if entry is None else entry.value


def _compile(space: Space, source: bytes, *, keeps: bool) -> tuple[object, list[bytes]]:
    """Return the compiled script and the flags from a first line such as `#!lua flags=no-writes`."""
    flags: list[bytes] = []
    if source.startswith(b"#!"):
        engine, *options = source[:200].partition(b"\n")[0].split()
        if engine != b"#!lua":
            raise CommandError("ERR", f"Unexpected engine in script shebang: {printable(engine)}")
        for option in options:
            if not option.startswith(b"flags="):
                raise CommandError("ERR", f"Unknown lua shebang option: {printable(option)}")
            flags += option.removeprefix(b"flags=").split(b",")
        if unknown := [flag for flag in flags if flag not in _FLAGS]:
            raise CommandError("ERR", f"Unexpected flag in script shebang: {printable(unknown[0])}")
        source = b"--" + source
    interpreter = _interpreter(space)
    return (interpreter.compile if keeps else interpreter.compile_unkept)(source), flags


def _load(space: Space, source: bytes, *, keeps: bool) -> bytes:
    """Check a script and return its name. The cost depends on the replicated cache, not on what this node compiled."""
    if len(source) > SCRIPT_BYTES_MAX:
        raise CommandError("TOOLARGE", f"a script may have at most {SCRIPT_BYTES_MAX} bytes, got {len(source)}")
    name, table = sha1_hex(source), space.store.system_space
    if _cached(space, name) is None or (not keeps and space.store.format >= 3):
        space.store.spend(len(source))
        space.store.spend(_interpreter(space).extra_cost(_compile(space, source, keeps=keeps)[0]))
        if keeps:
            names = table.mutable(_NAMES, List)
            table.on_undo(names.replace, list(names))
            names.append(name)
            if len(names) > SCRIPT_COUNT_MAX:
                table.delete(SCRIPT_PREFIX + names.popleft())
            table.save(_NAMES, names, may_page=False)
            table.put(SCRIPT_PREFIX + name, source)
    return name


@command("EVAL script numkeys [key …] [arg …]", -3, "write denyoom noscript movablekeys", count_at=2)
@command("EVALSHA sha1 numkeys [key …] [arg …]", -3, "write denyoom noscript movablekeys", count_at=2)
@command("EVAL_RO script numkeys [key …] [arg …]", -3, "readonly noscript movablekeys", count_at=2)
@command("EVALSHA_RO sha1 numkeys [key …] [arg …]", -3, "readonly noscript movablekeys", count_at=2)
def _eval(space: Space, args: list[bytes], guard: "Guard | None" = None) -> Reply:
    key_count, is_readonly = integer(args[2]), args[0].endswith(b"_RO")
    if not 0 <= key_count <= len(args) - 3:
        problem = "negative" if key_count < 0 else "greater than number of args"
        raise CommandError("ERR", f"Number of keys can't be {problem}")
    if not space.store.is_querying:
        space.store.admit_script()
    source = _cached(space, args[1]) if b"SHA" in args[0] else args[1]
    if source is None:
        raise CommandError("NOSCRIPT", "No matching script. Please use EVAL.")
    space.store.spend(_START_ELEMENT_COUNT)
    if b"SHA" not in args[0]:
        _load(space, source, keeps=not is_readonly)
    script, flags = _compile(space, source, keeps=b"SHA" in args[0] or not is_readonly)
    if not is_readonly:
        space.store.eviction.admit_script(space.db, flags if source.startswith(b"#!") else None)
    calls = Calls(space, guard, is_readonly=is_readonly or b"no-writes" in flags)
    with Undo(space.store):
        return _interpreter(space).run(script, args[3 : 3 + key_count], args[3 + key_count :], calls)


@command("EVAL.AS scope numkeys …: EVAL with permissions", -3, "write denyoom noscript", count_at=2, since=2)
@command("EVAL.AS_RO scope numkeys …: EVAL_RO with permissions", -3, "readonly noscript", count_at=2, since=2)
def _eval_as(space: Space, args: list[bytes]) -> Reply:
    from quorate.node.store.access.scopes import opened  # it imports this package

    return _eval(space, *opened(args, space.store.format))


@command(
    "SCRIPT LOAD script | EXISTS sha1 … | FLUSH [ASYNC | SYNC] | KILL",
    -2,
    "write denyoom noscript",
    works_in=Where.DEFAULT,
)
def _script(space: Space, args: list[bytes]) -> Reply:
    match [args[1].upper(), *args[2:]]:
        case [b"LOAD", source]:
            return _load(space, source, keeps=True)
        case [b"EXISTS", _, *_]:
            return [int(_cached(space, name) is not None) for name in args[2:]]
        case [b"FLUSH", *mode] if b" ".join(mode).upper() in (b"", b"SYNC", b"ASYNC"):
            table = space.store.system_space
            names = table.value(_NAMES, List)
            space.store.spend(LOOKED_UP * len(names))
            for key in (*(SCRIPT_PREFIX + name for name in names), _NAMES):
                table.delete(key)
            return OK
        case [b"KILL"]:
            return NOT_BUSY
    raise CommandError(
        "ERR", f"unknown subcommand or wrong arguments for '{printable(args[1])}'; use LOAD, EXISTS, FLUSH or KILL"
    )

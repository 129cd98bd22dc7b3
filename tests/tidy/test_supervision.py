"""The code of a node starts background work only through `env.background` and `env.clock`."""

import ast
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "src" / "quorate" / "node"
PACKAGES = ("server", "doors", "replication", "storage", "store")
STARTERS = {"create_task", "ensure_future", "call_later", "call_at", "call_soon", "call_soon_threadsafe", "Thread"}
ALLOWED = [
    "doors/etcd/grpc.py: feed",  # more input of one connection
    "doors/resp/access.py: awaited",  # the request takes the result of the task
    "server/leaderless/key_listing.py: _spawn",  # the same
    "server/moves/mover.py: _try_to_switch",  # it awaits the task
    "server/node.py: _divide_cache",  # a few steps, which periodic work begins again
]


def unsupervised(source: str) -> list[str]:
    """Return the functions that bypass the supervisor, or that set their own timer again after other work."""
    found = []
    for function in ast.walk(ast.parse(source)):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            first = function.body[min(bool(ast.get_docstring(function)), len(function.body) - 1)]
            for call in (node for node in ast.walk(function) if isinstance(node, ast.Call)):
                name = getattr(call.func, "attr", getattr(call.func, "id", ""))
                if name in STARTERS:
                    text = ast.unparse(call)
                    found += [function.name] * ("clock.call_soon" not in text and "background.call" not in text)
                elif name == "call_after" and call.lineno != first.lineno:
                    named = [getattr(node, "attr", "") for argument in call.args for node in ast.walk(argument)]
                    found += [function.name] * (function.name in named)
    return found


def test_bare_tasks_and_chains_of_timers_are_found() -> None:
    source = """
def task(self): asyncio.create_task(self.run())
def chain(self):
    self.work()
    self.clock.call_after(1, self.chain)
def fine(self): self.env.background.every(self.clock, 1, self.work, "work")
"""
    assert unsupervised(source) == ["task", "chain"]


def test_a_node_has_no_unsupervised_work() -> None:
    """One exception would end it for good. Use `every`, `keep` or `spawn` of `Background`."""
    texts = {path: path.read_text() for package in PACKAGES for path in (SOURCE / package).rglob("*.py")}
    found = [
        f"{path.relative_to(SOURCE)}: {name}"
        for path, text in texts.items()
        if any(word in text for word in (*STARTERS, "call_after"))
        for name in unsupervised(text)
    ]
    assert sorted(found) == ALLOWED

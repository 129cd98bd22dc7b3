"""Check a recorded history in a file and print the result; read and write histories in other formats."""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, tee
from pathlib import Path
from typing import Final

import msgspec
from rich.console import Console
from rich.table import Table
from rich.text import Text

from quorate.base.runtime import read_lines
from quorate.check import (
    BUDGET_ALL,
    BUDGET_DEFAULT,
    NEVER,
    BadHistory,
    Event,
    Finding,
    History,
    Operation,
    check_stream,
    formats,
    model_named,
    parse_event,
    refutes,
)
from quorate.kernel import BadText, errors
from quorate.lab.histories.checkers import LEVEL_DEFAULT, LEVEL_MODELS, JudgeOptions, judge_named
from quorate.lab.histories.detection import detect_format, detect_model
from quorate.lab.histories.page import findings_page

FORMATS: Final = ("jsonl", "edn", "edn-keyed", "etcd-log", "maelstrom")
"""Formats that can be read."""
TARGETS: Final = ("jsonl", "edn", "edn-keyed", "shiviz")
"""Formats that can be written."""

# Memory that a loaded history takes, as a multiple of its file size.
_MEMORY_FACTOR: Final = 6
_SMALLER: Final = "check linearizability of JSON lines with --stream, or check a part of the history"

_HEAD_BYTES: Final = 1 << 20
_STATUSES: Final = {"valid": 0, "invalid": 1, "unknown": 2}
_SUFFIXES: Final = {".edn": "edn", ".log": "etcd-log"}


def read_history(path: Path, notation: str | None = None) -> History:
    """Return the history in a file.

    Args:
        path: the file.
        notation: one of `FORMATS`; None: detected.

    Raises:
        UsageError: the file cannot be read, or the format is unknown.
        BadHistory: with the line of the first fault.

    Complexity: O(n); the whole history is held in memory.
    """
    chosen = notation or _format_of(path)
    try:
        _refuse_too_large(path)
        match chosen:
            case "jsonl":
                return _read_json(_lines(path))
            case "edn" | "edn-keyed":
                return formats.read_jepsen(_lines(path), keyed=True if chosen == "edn-keyed" else None)
            case "maelstrom":
                return from_maelstrom(formats.read_jepsen(_lines(path)))
            case "etcd-log":
                return formats.read_etcd_log(_lines(path))
            case _:
                raise errors.UsageError(f"unknown format {chosen!r}; choose from {', '.join(FORMATS)}")
    except OSError as cause:
        raise errors.UsageError(f"cannot read {path}: {cause.strerror}") from cause
    except MemoryError as cause:
        raise errors.UsageError(f"{path} does not fit in memory; {_SMALLER}") from cause


def _format_of(path: Path) -> str:
    head = ""
    # A pipe can be read only once. Errors are reported when the history is read.
    with suppress(OSError):
        if path.is_file():
            with path.open(encoding="utf-8-sig", errors="replace") as file:
                head = file.read(_HEAD_BYTES)
    return detect_format(head.encode()) or _SUFFIXES.get(path.suffix, "jsonl")


def _refuse_too_large(path: Path) -> None:
    """Refuse a file that cannot fit in memory, before loading it for minutes and triggering the kernel's OOM killer."""
    needed = path.stat().st_size * _MEMORY_FACTOR
    there = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    if needed > there:
        raise errors.UsageError(
            f"{path} needs about {needed / 1e9:,.1f} GB of memory, and this machine has {there / 1e9:,.1f}; {_SMALLER}"
        )


def _lines(path: Path) -> Iterator[str]:
    try:
        yield from read_lines(path)
    except BadText as cause:
        if cause.line is None:
            raise
        error = BadHistory(str(cause))
        error.line = cause.line
        raise error from cause


def _read_json(lines: Iterator[str]) -> History:
    """Read one array of operations, or one operation per line."""
    head = []
    for line in lines:
        head.append(line)
        if line.strip():
            break
    if "".join(head).lstrip().startswith("["):
        return formats.read_jepsen_json("".join(chain(head, lines)))
    return History.from_lines(chain(head, lines))


def from_maelstrom(history: History) -> History:
    """Return a Maelstrom history with keys in their own field and failed conditions as results.

    Maelstrom writes `lin-kv` values as [key value]. A cas whose condition does not hold is a fail with error 22, and an
    operation on a missing key a fail with error 20. Both reveal the state, so they become `ok` with false or null.
    """
    pairs = {"read", "write", "cas"}
    is_keyed = any(event.f == "cas" or (event.f == "read" and _is_pair(event.value)) for event in history.events)
    if not is_keyed:
        return history
    keys: dict[int | str, object] = {}
    events = []
    for event in history.events:
        if isinstance(event.process, str) or event.f not in pairs:
            events.append(event)
            continue
        key, value = event.value if _is_pair(event.value) else (keys.get(event.process), None)
        changes: dict[str, object] = {"key": key, "value": value}
        if event.type == "invoke":
            keys[event.process] = key
        elif event.type == "fail" and event.f == "cas" and _error_code(event.error) in {20, 22}:
            changes |= {"type": "ok", "value": False}
        elif event.type == "fail" and event.f == "read" and _error_code(event.error) == 20:
            changes |= {"type": "ok", "value": None}
        elif event.type == "ok" and event.f == "cas":
            changes["value"] = True
        events.append(msgspec.structs.replace(event, **changes))
    return History(events)


def _is_pair(value: object) -> bool:
    return isinstance(value, list) and len(value) == 2


def _error_code(error: object) -> int | None:
    """Return the code of a Maelstrom error, written as [name text], {:code n}, or the name alone."""
    names = {"key-does-not-exist": 20, "precondition-failed": 22}
    match error:
        case {"code": int(code)} | [int(code), *_] | int(code):
            return code
        case [str(name), *_] | str(name):
            return names.get(name.removeprefix(":"))
        case _:
            return None


def write_history(history: History, notation: str) -> Iterator[str]:
    """Yield the lines of a history in one of `TARGETS`, without newlines.

    Raises:
        UsageError: the format is unknown.
    """
    match notation:
        case "jsonl":
            return history.to_lines()
        case "edn" | "edn-keyed":
            return formats.write_jepsen(history, keyed=notation == "edn-keyed")
        case "shiviz":
            return formats.write_shiviz(history)
        case _:
            raise errors.UsageError(f"unknown format {notation!r}; choose from {', '.join(TARGETS)}")


def read_value(text: str | None) -> object:
    """Parse the JSON value of `--initial`.

    Raises:
        UsageError: it is not JSON.
    """
    try:
        return None if text is None else msgspec.json.decode(text)
    except msgspec.DecodeError as cause:
        raise errors.UsageError(f"--initial must be JSON, such as 0 or '\"a\"', got {text}") from cause
    except RecursionError as cause:
        raise errors.UsageError("--initial is nested too deeply") from cause


def read_order(path: Path) -> dict[int, tuple[int, ...]]:
    """Read a stated order. Each line is a transaction: `[index, position]` or `[index, start, commit]`.

    Raises:
        UsageError: the file cannot be read.
        BadHistory: with the line of the first fault.
    """
    found: dict[int, tuple[int, ...]] = {}
    decoder = msgspec.json.Decoder(list[int])
    for number, line in enumerate(_lines(path), start=1):
        if line.strip():
            try:
                index, *stamps = decoder.decode(line)
            except (msgspec.DecodeError, ValueError) as cause:
                raise BadHistory(
                    f"expected [index, position] or [index, start, commit]: {cause}", line=number
                ) from cause
            if len(stamps) not in {1, 2} or len(stamps) != len(next(iter(found.values()), stamps)):
                raise BadHistory(
                    "expected [index, position] or [index, start, commit], the same on all lines", line=number
                )
            if index in found:
                raise BadHistory(f"index {index} is stated twice", line=number)
            found[index] = tuple(stamps)
    return found


def judge_file(
    history: Path,
    model: str | None = None,
    budget: int | None = None,
    console: Console | None = None,
    *,
    notation: str | None = None,
    options: JudgeOptions | None = None,
    page: Path | None = None,
) -> int:
    """Check a history in a file and print the findings. Return the exit status: 0 valid, 1 invalid, 2 unknown.

    A model or format that is not given is detected. The findings are also written to `page`, as HTML.
    With "all" the status is 1 if any model is refuted, else 2 if any is unknown.

    Raises:
        UsageError: the file cannot be read, or the model is unknown.
        BadHistory: a line is malformed, with its number, or no operation has succeeded.

    Complexity: that of the checker; the whole history is held in memory.
    """
    chosen = options if options is not None else JudgeOptions()
    if model == "all" and budget is None:
        # Ten models are checked, so each gets a smaller budget.
        budget = BUDGET_ALL
    if budget is not None:
        chosen = msgspec.structs.replace(chosen, budget=budget)
    output = console or Console()
    if model is not None and model != "all":
        # Report an unknown model before reading a large file.
        judge_named(model)
    judged = read_history(history, notation)
    _require_success(history, judged.events)
    if model is None:
        model = detect_model(judged)
        level = f" at level {chosen.level}" if model in LEVEL_MODELS and not chosen.anomalies else ""
        found = f"{len(judged.operations):,} operations, format {notation or _format_of(history)}, model {model}{level}"
        output.print(f"detected {found} (change with --format, --model)", highlight=False, soft_wrap=True)
    _check_options(model, chosen)
    if model == "all":
        findings = refutes(judged, budget=chosen.budget)
        print_summary(findings, output)
    else:
        findings = {model: judge_named(model).run(judged, chosen)}
        _print_finding(findings[model], output, judged.line_of)
    if page is not None:
        page.write_text(findings_page(history.name, findings.values(), judged.line_of), "utf-8")
    verdicts = [finding.verdict for finding in findings.values()]
    return next((_STATUSES[verdict] for verdict in ("invalid", "unknown") if verdict in verdicts), 0)


def _require_success(history: Path, events: Iterable[Event]) -> None:
    """Refuse a history that every model would accept."""
    if not any(event.type == "ok" and not isinstance(event.process, str) for event in events):
        raise BadHistory(f"{history} has no client operation that succeeded, so there is nothing to check")


def _check_options(model: str, options: JudgeOptions) -> None:
    """Refuse options that the model would ignore."""
    for option, is_given, models in (
        ("--level", options.level != LEVEL_DEFAULT, LEVEL_MODELS),
        ("--anomalies", options.anomalies, ("list-append", "rw-register", "closed-predicate")),
        ("--keys", options.keys, ("rw-register",)),
    ):
        if is_given and model not in models:
            raise errors.UsageError(f"{option} needs --model {', '.join(models)}, got {model}")


def judge_stream(
    history: Path,
    model: str,
    budget: int | None = None,
    console: Console | None = None,
    *,
    initial: object = None,
    page: Path | None = None,
) -> int:
    """Check a file of JSON lines while reading it, in bounded memory. Return the exit status.

    Raises:
        UsageError: the file cannot be read, or the model is not a linearizability model.
        BadHistory: a line is malformed, with its number, or no operation has succeeded.

    Complexity: as `check_stream`.
    """
    chosen = model_named(model, initial)
    lines, ahead = tee(_lines(history))
    _require_success(history, (parse_event(text, line=line) for line, text in enumerate(ahead, 1) if text.strip()))
    del ahead  # or `tee` would keep all further lines for it
    finding = check_stream(lines, chosen, budget=BUDGET_DEFAULT if budget is None else budget)
    # A streamed operation's places are its line numbers.
    _print_finding(finding, console or Console(), lambda line: line)
    if page is not None:
        page.write_text(findings_page(history.name, [finding], lambda line: line), "utf-8")
    return _STATUSES[finding.verdict]


def _print_finding(finding: Finding, console: Console, line_of: Callable[[int], int]) -> None:
    """Print a finding and its witness, with the line of each completion, or of the call if it never completed."""
    console.print(f"{finding.verdict}: {finding.explanation}", highlight=False, markup=False)

    def describe(operation: Operation) -> str:
        line = line_of(operation.done if operation.done != NEVER else operation.call)
        return f"{'→' if operation == finding.blame else ' '} line {line}: {finding.prefix_of(operation)}{operation}"

    for text in finding.witness_lines(describe):
        console.print(text, highlight=False, markup=False)


def print_summary(findings: Mapping[str, Finding], console: Console) -> None:
    """Print which models are refuted, strongest first, then each reason once."""
    table = Table("model", "this history", "steps", box=None, pad_edge=False)
    words = {
        "valid": Text("does not refute it"),
        "invalid": Text("refutes it", "bold red"),
        "unknown": Text("unknown", "yellow"),
    }
    for name, finding in findings.items():
        table.add_row(name, words[finding.verdict], str(finding.budget_spent or ""))
    console.print(table)
    console.print()
    for heading, verdict in (("refuted", "invalid"), ("not refuted", "valid"), ("undecided", "unknown")):
        names = [name for name, finding in findings.items() if finding.verdict == verdict]
        console.print(f"{heading}: {', '.join(names) or 'none'}", highlight=False, markup=False)
    for name, finding in _reasons(findings.items()):
        console.print(f"\n{name}: {finding}", highlight=False, markup=False)


def _reasons(findings: Iterable[tuple[str, Finding]]) -> Iterator[tuple[str, Finding]]:
    """Yield findings that are not valid, unless a weaker model has the same witness."""
    # Keyed by the places of their calls, because operations may contain lists.
    known: dict[tuple[int, ...], None] = {}
    for name, finding in reversed(list(findings)):
        witness = tuple(operation.call for operation in finding.witness)
        if finding.verdict != "valid" and (not witness or witness not in known):
            known[witness] = None
            yield name, finding

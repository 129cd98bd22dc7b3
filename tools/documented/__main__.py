"""Record what the manual shows of Quorate, or check that this checkout still offers it.

    python -m tools.documented check RECORD [BREAKS]   prints each break, and exits with 1 if there is any
    python -m tools.documented record RECORD           writes the record of this checkout

BREAKS lists the intended breaks, one line of the record each; text after "# " is a comment. The output of `check` can
be pasted there. A line also covers what belongs to it, such as the options of a command. The check looks at names, and
not at behaviour, defaults or metrics.
"""

import argparse
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django.conf

from tools.documented import names, settings
from tools.documented.lines import belongs, breaks, subject_of
from tools.documented.pages import documented, read_pages

INSTALLED_APPS = ("django.contrib.contenttypes", "django.contrib.auth", "quorate.django", "quorate.django.work_admin")


def until_failure(probe: Iterator[str]) -> set[str]:
    """Return what a probe yields until it fails. The rest is then reported as missing."""
    found: set[str] = set()
    try:
        found.update(probe)
    except Exception as cause:  # noqa: BLE001
        print(f"the probe {probe.__name__} has stopped: {cause!r}", file=sys.stderr)
    return found


def offered(collect: Callable[[Iterator[str]], set[str]]) -> set[str]:
    django.conf.settings.configure(INSTALLED_APPS=INSTALLED_APPS)
    django.setup()
    probes = (
        *(names.python, names.handles, names.named_in_settings, names.pytest_plugin, names.packaging),
        *(names.commands, names.management, names.json_output, names.node),
        *(settings.of_backends, settings.of_tasks_and_cache, settings.of_celery),
    )
    with ThreadPoolExecutor() as pool:
        client = pool.submit(collect, names.light_client())
        return set().union(*(collect(probe()) for probe in probes), client.result())


def check(recorded: set[str], intended: set[str]) -> Iterator[str]:
    """Yield each break as its line of the record, with the reason as a comment."""
    yield from (f"{line}  # an intended break that the record lacks" for line in sorted(intended - recorded))
    waived = [subject_of(line) for line in intended]
    kept = {line for line in recorded if not any(belongs(subject_of(line), subject) for subject in waived)}
    # Of a class that the docs never call, only the name is recorded.
    current = {
        subject_of(line) if "(" in line and subject_of(line) in kept else line for line in offered(until_failure)
    }
    for reason in breaks(kept, current):
        fact = subject_of(reason.removeprefix("missing: ").removeprefix("now "))
        owners = [line for line in kept if belongs(fact, subject_of(line)) and not line.startswith("requires ")]
        yield f"{max(owners, key=lambda line: len(subject_of(line)))}  # {reason}"


def read_lines(path: Path) -> set[str]:
    return {line.partition("# ")[0].strip() for line in path.read_text(encoding="utf-8").splitlines()} - {""}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=("record", "check"))
    parser.add_argument("record", type=Path)
    parser.add_argument("breaks", type=Path, nargs="?")
    arguments = parser.parse_args()
    if arguments.action == "record":
        modules = {"quorate", *(f"quorate.{package}" for package in names.PACKAGES.split())}
        lines = sorted(documented(offered(set), read_pages(names.ROOT), modules))
        arguments.record.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
        print(f"{len(lines)} lines recorded")
        return 0
    recorded = read_lines(arguments.record)
    found = list(check(recorded, read_lines(arguments.breaks) if arguments.breaks else set()))
    print(*found, f"{len(recorded)} lines checked, {len(found)} breaks", sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())

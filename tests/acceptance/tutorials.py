"""Follow a tutorial as its reader does: save its files and run its commands, in the order of the page.

A block of `sh` is run. A command may end in `# prints TEXT` or `# fails, and prints TEXT`. Any other block is saved if its
first line is `# FILE` or `# add to the end of FILE`. A block of `diff` replaces one line of its file.
"""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

BLOCK = re.compile(r"^```(\w+)\n(.*?)```", re.DOTALL | re.MULTILINE)
FILE = re.compile(r"# (add to the end of )?([\w/]+\.\w+)\n")
CHECKED_COMMAND = re.compile(r"(.*)    # (fails, and )?prints (.*)")


def checked(line):
    command, fails, expected = line.groups()
    if fails:
        command = f"! {command}"
    return f'said=$({command}); grep -wF {shlex.quote(expected)} <<< "$said"'


def commands_of(language, code):
    if language == "sh":
        return CHECKED_COMMAND.sub(checked, code)
    named = FILE.match(code)
    if not named:
        return ""
    is_addition, file = named.groups()
    if language == "diff":
        old, new = (shlex.quote(line[1:]) for line in code.splitlines()[1:])
        return f'old={old}; new={new}; text=$(<{file}); echo "${{text/"$old"/"$new"}}" > {file}\n'
    if is_addition:
        return f"cat >> {file} <<'END'\n{code}END\n"
    return f"cat > {file} <<'END'\n{code}END\n"


def follow(text, directory):
    """Run a page in one shell. Return the number of outputs that were checked."""
    script = "".join(commands_of(language, code) for language, code in BLOCK.findall(text))
    ours = ("QUORATE_", "PYTEST_", "DJANGO_")
    variables = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
    variables["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), variables["PATH"]])
    with subprocess.Popen(["bash", "-exc", script], cwd=directory, env=variables, start_new_session=True) as shell:
        try:
            assert shell.wait(500) == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    return script.count("said=$(")

"""The options of the pytest plugin before they got the prefix `--sim-`.

They are not registered, because a project may define `--seed` itself. Instead, they are renamed in the arguments if
no plugin and no conftest knows them.
"""

import pytest


def rename(parser: pytest.Parser, args: list[str], old_options: tuple[str, ...]) -> list[str]:
    """Replace old options in the arguments, in place. Return a warning for each."""
    _, unknown = parser.parse_known_and_unknown_args(args)
    used = sorted({word.partition("=")[0] for word in unknown}.intersection(old_options))
    args[:] = [f"--sim-{word[2:]}" if word.partition("=")[0] in used else word for word in args]
    return [f"warning: {option} is deprecated; use --sim-{option[2:]}" for option in used]

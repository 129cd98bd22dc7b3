"""Transactions over ranges as used in production: votes, locks, coordinators, recovery, splits and merges."""

from functools import partial

from quorate.kernel.errors import UsageError
from quorate.lab.campaigns.ranges.model import SCOPES, Scope, Transactions
from quorate.lab.explore.catalogue import explorable
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.lab.museum import BUGS, planted


def _ranges(scope: Scope, options: ExploreOptions) -> Explorable:
    bugs = {name: bug for name, bug in BUGS.items() if bug.level == "ranges" and "scope" in bug.conditions}
    if options.bug and options.bug not in bugs:
        raise UsageError(f"--bug must be one of {', '.join(bugs)}, got {options.bug!r}")
    with planted(bugs.get(options.bug)):
        system = Transactions(scope)
    return Explorable(system, system.properties)


for _name, _scope in SCOPES.items():
    explorable(f"ranges-{_name}", _scope.words, states=_scope.state_count)(partial(_ranges, _scope))

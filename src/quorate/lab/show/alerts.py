"""What the shipped alert rules do: when they fire, and where they lead."""

import asyncio
import math
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Final

from quorate.base.runtime import read_text, shared_files
from quorate.kernel.errors import UsageError
from quorate.lab.show.stage import simulated, table
from quorate.races.cluster import SimCluster
from quorate.sim import World

_MINUTES: Final = {"s": 1 / 60, "m": 1, "h": 60, "d": 24 * 60}
_RATIO: Final = "job:quorate_failures:ratio_rate"
_NUMBER: Final = r"\d+(?:\.\d+)?"
_CONDITION: Final = re.compile(rf"{_RATIO}(\w+) > ({_NUMBER}(?: \* {_NUMBER})*)")


def _read_alerts(path: str = "") -> dict[str, dict[str, str]]:
    """Return the fields of each alert by its name. This reads the layout of the shipped file, and not all of YAML."""
    text = re.sub(r"(?m)(^|\s)#.*", "", read_text(Path(path or shared_files() / "monitoring" / "alerts.yml")))
    alerts = {}
    for rule in re.split(r"(?m)^ *- (?=\w+:)", text):
        _, *parts = re.split(r"(?m)(?:^|[{,]) *(\w+):(?=\s)", rule)
        fields = {
            key: " ".join(one.split()).strip(">-|\"'} ") for key, one in zip(parts[::2], parts[1::2], strict=True)
        }
        if "alert" in fields:
            alerts[fields["alert"]] = fields
    return alerts


def _minutes(duration: str) -> float:
    if not re.fullmatch(r"(\d+[smhd])+", duration):
        raise UsageError(f"a duration must look like 30s, 5m, 1h30m or 3d, got {duration!r}")
    return sum(int(count) * _MINUTES[unit] for count, unit in re.findall(r"(\d+)(\w)", duration))


def _minutes_until(condition: str, share: float) -> float:
    """Return how long a constant share of failures takes to raise the average of a window above its limit."""
    if not (match := _CONDITION.fullmatch(condition)):
        raise UsageError(f"a condition must look like {_RATIO}1h > 14.4 * 0.001, got {condition!r}")
    limit = math.prod(map(float, match[2].split(" * ")))
    return limit / share * _minutes(match[1]) if share > limit else math.inf


def burn_rate(objective: str = "99.9", rules: str = "") -> Iterator[str]:
    """Compute when the rules of a file, by default `monitoring/alerts.yml`, detect a constant share of failures."""
    if not objective.replace(".", "", 1).isdecimal() or not 0 < float(objective) < 100:
        raise UsageError(f"the objective must be a percentage between 0 and 100, got {objective!r}")
    alerts = [alert for alert in _read_alerts(rules).values() if _RATIO in alert.get("expr", "")]
    if not alerts:
        raise UsageError(f"{rules} has no alert on {_RATIO}…; start from the alerts.yml of `quorate cluster files`")
    budget, rows = 1 - float(objective) / 100, []
    for share in (1, 0.02, 0.008, 0.002, 0.0005):
        fired = []
        for alert in alerts:
            cases = [case.split(" and ") for case in alert["expr"].split(" or ")]
            holds = min(max(_minutes_until(one, share) for one in case) for case in cases)
            fired.append((holds + _minutes(alert.get("for", "0m")), holds, alert.get("severity", "alert")))
        fires, holds, severity = min(fired)
        rate = share / budget
        missed = "no alert, but over budget" if round(rate, 6) > 1 else "no alert"
        when = (f"{severity} after {holds:,.0f} min", f"{fires:,.0f} min") if fires < math.inf else (missed, "")
        rows.append((f"{100 * share:g} %", f"{rate:g}", f"{30 * 24 / rate:,.1f} h", *when))
    yield f"{objective} % over 30 days allows {budget * 30 * 24 * 60:.1f} minutes of outage."
    yield f"Rules: {', '.join(alert['alert'] for alert in alerts)}\n"
    yield table("failures|burn rate|budget lasts|condition|fires after", rows)


@simulated
async def runbooks(world: World) -> AsyncIterator[str]:
    """Cut the power of both followers in turn, and look up each new alert of the leader in the shipped rules."""
    (cluster := SimCluster(world, node_count=3)).start()
    await asyncio.sleep(1)
    leader, *followers = sorted(cluster.live().values(), key=lambda server: not server.node.first.group.is_leader)
    rules = _read_alerts()
    for follower in followers:
        world.host(f"node-{follower.node.env.node}").power_cut()
        yield f"node {follower.node.env.node} loses power"
        await asyncio.sleep(2)
        for name, severity, *_ in leader.overview(has_names=False).alerts:
            if rule := rules.pop(name, None):
                yield f"  {severity:7} {name}\n          steps: {rule['runbook']}"

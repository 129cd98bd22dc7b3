"""Progress of a running trial: a live panel on a terminal, one line per fault elsewhere."""

import asyncio
from collections.abc import Callable

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.panel import Panel
from rich.progress_bar import ProgressBar
from rich.text import Text

from quorate.kernel import SECOND
from quorate.lab.charts import bars, spans_line
from quorate.lab.load import Recorder, availability, throughput
from quorate.lab.systems import Leadership
from quorate.lab.trials.card import facts_grid
from quorate.lab.trials.nemesis import Nemesis
from quorate.lab.trials.options import TrialOptions

_REFRESH_INTERVAL_S = 0.25


class Display(Live):
    """Show progress while the context is open.

    Args:
        console: where to draw.
        options: the trial's settings.
        recorder: the operations so far.
        nemesis: the faults so far.
        leadership: returns the last known leader.
    """

    def __init__(
        self,
        console: Console,
        options: TrialOptions,
        recorder: Recorder,
        nemesis: Nemesis,
        leadership: Callable[[], Leadership],
    ) -> None:
        super().__init__(console=console, auto_refresh=False, transient=True)
        self.phase = "load and faults"
        self._options = options
        self._recorder = recorder
        self._nemesis = nemesis
        self._leadership = leadership
        self._printed_count = 0

    async def keep_fresh(self) -> None:
        """Redraw until cancelled."""
        while True:
            if self.console.is_terminal:
                self.update(self._panel(), refresh=True)
            else:
                self._print_new_faults()
            await asyncio.sleep(_REFRESH_INTERVAL_S)

    def _print_new_faults(self) -> None:
        for span in self._nemesis.spans[self._printed_count :]:
            ok = self._recorder.outcomes["ok"]
            self.console.print(
                f"{span.start_ns / SECOND:5.1f} s  {span.name}: {span.detail}  ({ok:,} operations ok so far)",
                soft_wrap=True,
            )
            self._printed_count += 1

    def _panel(self) -> RenderableType:
        recorder, options = self._recorder, self._options
        now_ns = recorder.now_ns()
        total_s = options.duration / SECOND
        recent = recorder.calls[-int(options.rate_per_second * 8) - 200 :]
        rates = throughput(recent, end_ns=now_ns + 1)
        span = self._nemesis.current
        leadership = self._leadership()
        table = facts_grid()
        table.add_row("time", Text(f"{min(now_ns / SECOND, total_s):4.1f} of {total_s:.0f} s   {self.phase}"))
        counts = recorder.outcomes
        counted = f"{len(recorder.calls):,}   ok {counts['ok']:,}   fail {counts['fail']:,}   info {counts['info']:,}"
        table.add_row("operations", f"{counted}   {rates[-2] if len(rates) > 1 else 0}/s")
        fault = Text(f"{span.name}: {span.detail}", style="bold red") if span else Text("none", style="green")
        table.add_row("fault", fault)
        node = "none" if leadership.node is None else f"node {leadership.node}"
        table.add_row("leader", f"{node}, term {leadership.term}, {len(leadership.answered)} nodes answer")
        table.add_row("availability", Text(bars(availability(recorder.calls, end_ns=now_ns + 1)), style="cyan"))
        marks = [(s.start_ns, s.end_ns or now_ns, chr(ord("a") + n % 26)) for n, s in enumerate(self._nemesis.spans)]
        line = spans_line(marks, step_ns=SECOND, width=now_ns // SECOND + 1)
        table.add_row("faults", Text(line, style="red"))
        progress = ProgressBar(total=total_s, completed=min(now_ns / SECOND, total_s))
        return Panel(
            Group(table, progress), title=Text(f"quorate lab trial: {self._nemesis.system_name}"), border_style="cyan"
        )

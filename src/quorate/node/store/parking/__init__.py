"""Long writes from format 5 on; see docs/decisions/0055-parked-commands.md."""

from quorate.node.store.parking.draft import Draft
from quorate.node.store.parking.records import ABANDON, COMMIT, READY, RESERVE, RESUME, step
from quorate.node.store.state.slices import can_be_long

__all__ = ["ABANDON", "COMMIT", "READY", "RESERVE", "RESUME", "Draft", "can_be_long", "step"]

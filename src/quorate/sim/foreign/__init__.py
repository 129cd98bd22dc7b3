"""Simulated clocks, randomness, files and sockets for programs that do not use `Env`.

Every replacement checks which host's program runs at this moment, and calls the original outside every host.
"""

from quorate.sim.foreign.patches import patched
from quorate.sim.foreign.scripts import run_script
from quorate.sim.foreign.serial import serial_hashes

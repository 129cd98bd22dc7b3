"""Server processes on this machine: their life, clocks and ports, and proxies for faults on the links between them."""

from quorate.base.runtime import free_address
from quorate.kernel.missing_programs import NotInstalled
from quorate.lab.processes.children import Children
from quorate.lab.processes.clocks import FakeClocks
from quorate.lab.processes.programs import client_library, program
from quorate.lab.processes.proxy import Conditions, Links
from quorate.lab.processes.sockets import owner_of
from quorate.lab.processes.supervisor import supervised

__all__ = [
    "Children",
    "Conditions",
    "FakeClocks",
    "Links",
    "NotInstalled",
    "client_library",
    "free_address",
    "owner_of",
    "program",
    "supervised",
]

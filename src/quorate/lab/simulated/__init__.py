"""The shipped server on simulated machines, alone or with the processes of an application."""

from quorate.lab.simulated.cluster import SimCluster
from quorate.lab.simulated.fleet import Fleet

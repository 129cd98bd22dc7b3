"""The shipped server on simulated machines, alone or with the processes of an application."""

from quorate.races.cluster.cluster import SimCluster
from quorate.races.cluster.fleet import Fleet

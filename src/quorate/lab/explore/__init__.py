"""Systems that can be explored by name, each with a documented scope; also workers, checkpoints and diagrams.

To put a machine on the command line, decorate a function in this package with `@explorable`.

A `--transcript` in `tests/golden/explored` becomes a test.
"""

# Each of these files adds its systems to the catalogue.
from quorate.lab.explore import (
    byzantine,
    commit,
    commitment,
    detectors,
    elections,
    leaderless,
    members,
    paxos,
    postgresql,
    published,
    raft,
    ranges,
    readers_model,
    scp,
    views,
)
from quorate.lab.explore.catalogue import filled, make_explorable
from quorate.lab.explore.exploration import list_systems, run_exploration
from quorate.lab.explore.options import ExploreOptions
from quorate.lab.explore.pool import Workers
from quorate.lab.explore.transcripts import draw_commands, replay_transcript

SYSTEMS = (
    raft,
    paxos,
    postgresql,
    readers_model,
    scp,
    views,
    byzantine,
    elections,
    detectors,
    members,
    leaderless,
    ranges,
    commit,
    published,
    commitment,
)
"""The modules that define the systems."""

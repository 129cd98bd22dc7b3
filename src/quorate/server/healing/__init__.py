"""What a cluster repairs without a person: lost, damaged and slow disks, and lost machines. See decision 0048."""

from quorate.server.healing.healer import Healer
from quorate.server.healing.petition import petition
from quorate.server.healing.replacements import Replacements

"""Experiments on membership and failure detection, compared with the predictions of theory."""

from quorate.lab.membership.detectors import DetectorOptions
from quorate.lab.membership.display import print_detectors, print_membership
from quorate.lab.membership.jobs import compare_detectors_on, compare_sizes_on
from quorate.lab.membership.links import large_world
from quorate.lab.membership.options import MembershipOptions
from quorate.lab.membership.plot import detectors_svg, membership_svg

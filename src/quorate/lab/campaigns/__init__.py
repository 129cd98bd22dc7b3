"""Deterministic campaigns: run the shipped server, or only its protocol machines, in a simulated world with faults."""

from quorate.lab.campaigns.campaign import UNORDERED_DESIGNS, CampaignOptions, check_design, run_one
from quorate.lab.campaigns.cluster import SimCluster
from quorate.lab.campaigns.display import CampaignDisplay, print_failure, print_result
from quorate.lab.campaigns.fleet import Fleet
from quorate.lab.campaigns.options import Level, Outcome, SimOptions
from quorate.lab.campaigns.runner import run_campaign
from quorate.lab.campaigns.shrink import schedule_lines

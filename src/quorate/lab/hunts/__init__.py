"""Hunts: campaigns that search for the planted bugs of the museum, and measure how long it takes."""

from quorate.lab.hunts.guide import print_exhibits, show_exhibit
from quorate.lab.hunts.measurement import MeasureOptions, measure_exhibits

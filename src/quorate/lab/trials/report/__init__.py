"""The report: one HTML file that works offline."""

from quorate.lab.trials.report.page import write_report

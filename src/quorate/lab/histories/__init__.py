"""Recorded histories: read, convert and check their files, with every checker by name."""

from quorate.lab.histories.checkers import JUDGES, LEVEL_DEFAULT, LEVEL_MODELS, JudgeOptions, judge_named
from quorate.lab.histories.files import judge_file, judge_stream, read_history, read_order, read_value, write_history

"""The demo's shop for hours, with backups and faults. It ends with a restore and a verdict.

faults   what goes wrong, and which processes are spared
samples  what is measured meanwhile
levels   the judgement of those samples
run      the sequence of all these
"""

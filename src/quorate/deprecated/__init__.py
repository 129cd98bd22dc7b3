"""Names of earlier releases that today's code no longer uses.

They keep working, with a warning (docs/older/deprecated-names.md).

These modules implement them on top of any layer. `kernel/deprecation.py` loads one when a program first uses it.
"""

from quorate.kernel.deprecation import keep_old_names, old_code, warn_deprecated

"""Redis commands by data type. Importing this package imports all its modules, which registers their commands."""

from importlib import import_module
from pkgutil import iter_modules

from quorate.base.common.commands import transaction_body
from quorate.base.common.numbers import integer
from quorate.base.common.reply import BigNumber, VerbatimText
from quorate.node.store.command import Where
from quorate.node.store.commands.flush import spares_services, sparing_services
from quorate.node.store.commands.scripts import NOT_BUSY
from quorate.node.store.commands.tenures import MANY_COUNT_MAX, epoch_after_renewal, tenure_state
from quorate.node.store.commands.transactions import stored_keys

for _module in iter_modules(__path__):
    import_module(f"{__name__}.{_module.name}")

"""The log of a worker whose program has not configured the root logger."""

import logging
import sys


def log_by_default(line_format: str, level: int | None = None) -> None:
    """Print the records that no other handler prints. Django, for one, has handlers below the root."""
    handler = logging.StreamHandler()
    handler.addFilter(_is_not_printed)
    logging.basicConfig(level=level, format=line_format, handlers=[handler])


def _is_not_printed(record: logging.LogRecord) -> bool:
    console = (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__)
    logger = logging.getLogger(record.name)
    while logger.parent is not None:
        for handler in logger.handlers:
            is_console = getattr(handler, "stream", False) in console
            if is_console and record.levelno >= handler.level and handler.filter(record):
                return False
        logger = logger.parent
    return True

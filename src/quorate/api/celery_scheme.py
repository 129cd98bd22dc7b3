"""Makes the scheme `quorate://` known to Kombu, so that an app of Celery needs only its broker URL."""

from typing import Final

TRANSPORT_PATH: Final = "quorate.celery:Transport"


def register_scheme() -> None:
    """Add the scheme to Kombu's table of transports. Without Kombu, do nothing. The transport is not imported."""
    try:
        from kombu.transport import TRANSPORT_ALIASES
    except ImportError:
        return
    TRANSPORT_ALIASES.setdefault("quorate", TRANSPORT_PATH)

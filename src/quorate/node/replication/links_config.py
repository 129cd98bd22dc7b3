"""The timeouts and limits of the links between nodes."""

from dataclasses import dataclass

from quorate.kernel import Duration, milliseconds


@dataclass(frozen=True, kw_only=True)
class LinksConfig:
    """Timeouts and limits of the links."""

    # First and longest delay between connection attempts; doubles, times a random factor in [0.5, 1).
    retry_delay_min: Duration = milliseconds(30)
    retry_delay_max: Duration = milliseconds(500)
    # Interval between pings. Greater: less idle traffic, but dead links are detected later.
    ping_interval: Duration = milliseconds(300)
    # A link that receives nothing for this time is closed; at least three ping intervals.
    silence_timeout: Duration = milliseconds(1_500)
    # First timeout for each step of connecting; see `Dialing`.
    dial_timeout: Duration = milliseconds(1_000)
    # Maximum unsent bytes per peer; further messages are dropped.
    buffer_bytes_max: int = 64 << 20
    # Maximum accepted connections without a greeting; further ones are closed at once.
    stranger_count_max: int = 256
    # Maximum length of a greeting; a longer one is invalid.
    greeting_bytes_max: int = 4_096
    # Compress what this node sends. Every node can receive both forms.
    compress: bool = False

"""Has the primary's port hold all replies; `postgresql/port/cuts.py` has the messages."""

import socket
from typing import Final

from quorate.base.env import Address
from quorate.kernel.errors import Unreachable
from quorate.postgresql import addresses
from quorate.postgresql.port import messages

_TIMEOUT_S: Final = 5.0


class ReplyHold:
    """One hold. Its methods block, and raise Unreachable."""

    def __init__(self, port: Address, epoch: int, password: str) -> None:
        self._port, self._epoch, self._password = port, epoch, password
        self._socket: socket.socket | None = None

    def begin(self, hold_s: float) -> None:
        """Return when no reply passes. The port ends the hold by itself after `hold_s`."""
        refusal = "it does not lead to a primary with a majority"
        try:
            self._socket = addresses.connect(self._port, _TIMEOUT_S)
        except OSError as cause:
            raise Unreachable(f"the port of PostgreSQL at {self._port}: {cause}") from cause
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        nonce = self._ask(messages.cut_preamble(self._epoch), messages.NONCE_BYTES, refusal)
        hold_ms = round(hold_s * 1_000)
        proof = messages.hold_proof(self._password, nonce, hold_ms)
        self._ask(messages.HOLD_REQUEST.pack(hold_ms, proof), len(messages.ACCEPTED), refusal)

    def confirm(self) -> None:
        """End the hold. Return only if it has lasted until now, and a majority has all WAL up to now.

        That takes as long as the standbys need, while they make progress. The replies pass meanwhile.
        """
        request, refusal = messages.PROGRESS, "it has abandoned a cut that was slow, or had no majority"
        while self._ask(request, len(messages.ACCEPTED), refusal) != messages.ACCEPTED:
            request = b""

    def close(self) -> None:
        """End the hold, if it still lasts."""
        if self._socket is not None:
            self._socket.close()

    def _ask(self, request: bytes, answer_bytes: int, refusal: str) -> bytes:
        assert self._socket is not None, "it has begun"
        answer = b""
        try:
            self._socket.sendall(request)
            while len(answer) < answer_bytes:
                if not (data := self._socket.recv(answer_bytes - len(answer))):
                    raise ConnectionError("the connection was closed")
                answer += data
        except OSError as cause:
            raise Unreachable(f"the port of PostgreSQL at {self._port}: {refusal}") from cause
        return answer

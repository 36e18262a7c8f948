"""A served line with backpressure."""

from collections import deque
from typing import override

from paxos_ray.lines.server import LineServer, ServedLine


class PacedLine(ServedLine):
    """Stops accepting calls while it is paused, or while its caller is not reading responses.

    Further calls then stay in the caller's process, so it cannot fill the server's memory."""

    def __init__(self, server: LineServer) -> None:
        super().__init__(server)
        self._pauses = 0
        self._backlog: deque[tuple[int, bytes, bytes]] = deque()  # at most one socket read

    def pause(self) -> None:
        """Accept no calls until the matching `resume`."""
        self._pauses += 1

    def resume(self) -> None:
        """Undo one `pause`."""
        self._pauses -= 1
        while self._backlog and not (self._pauses or self._transport.is_closing()):
            call = self._backlog.popleft()
            if not self._backlog:
                self._transport.resume_reading()
            super()._call(*call)

    @override
    def pause_writing(self) -> None:
        self.pause()

    @override
    def resume_writing(self) -> None:
        self.resume()

    @override
    def _call(self, number: int, name: bytes, argument: bytes) -> None:
        if not self._pauses:
            super()._call(number, name, argument)
        elif not self._transport.is_closing():
            self._backlog.append((number, name, argument))
            self._transport.pause_reading()

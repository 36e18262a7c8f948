"""A loopback proxy that limits the rate in each direction."""

import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

MBIT_16 = 2_000_000


class SlowLink:
    """Forwards connections to `target_port`. Excess data waits in the sockets' default buffers."""

    def __init__(self, listener: socket.socket, target_port: int, bytes_per_s: float) -> None:
        self.port: int = listener.getsockname()[1]
        self.bytes_per_s = bytes_per_s
        self.carried_bytes = 0
        self.sockets = [listener]
        threading.Thread(target=self._accept, args=(listener, target_port), daemon=True).start()

    def cut(self) -> None:
        """Break the current connections."""
        for sock in self.sockets[1:]:
            _shut_down(sock)

    def _accept(self, listener: socket.socket, target_port: int) -> None:
        with suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", target_port))
                self.sockets += ends
                for pair in (ends, ends[::-1]):
                    pair[1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._carry, args=pair, daemon=True).start()

    def _carry(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 15):
                time.sleep(len(data) / self.bytes_per_s)
                self.carried_bytes += len(data)
                sink.sendall(data)
        _shut_down(sink)


@contextmanager
def slow_link(target_port: int, bytes_per_s: float = MBIT_16) -> Iterator[SlowLink]:
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        link = SlowLink(listener, target_port, bytes_per_s)
        try:
            yield link
        finally:
            for sock in link.sockets:
                _shut_down(sock)
                sock.close()


def _shut_down(sock: socket.socket) -> None:
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)

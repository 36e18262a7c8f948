"""Splits an actor's state into a pickle and out-of-band buffers.

Libraries offer their memory to the pickler as protocol 5 buffers. The pickler has no such hook for
`bytes` and `bytearray`, apart from `persistent_id`, which would cost a Python call for every value.
It does pass a large one to its file unchanged, however, so the file takes it out of the pickle.
"""

import os
import pickle
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from io import BytesIO
from itertools import count
from typing import Any, Final, NoReturn

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.data.buffer_index import CHUNK_BYTES
from paxos_ray.durable.states.buffer_reducers import (
    BufferReducer,
    buffer_reducer,
    find_wholes,
    is_from_pandas,
    reduce_view,
    release_sparse_tensors,
    whole_of,
)
from paxos_ray.durable.states.state_buffers import Buffers, LiveBuffers
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.reducer import Reduce

MAX_BUFFER_BYTES: Final = 1 << 30
"""The limit on the total size of an actor's out-of-band buffers."""

_INLINE_BYTES: Final = CHUNK_BYTES  # small buffers stay in the pickle until they total this


type Packed = tuple[bytes, Buffers | None]
"""An actor's pickle, and a copy of its out-of-band buffers if it has any."""


class BuffersTooLarge(Exception):
    """A state's buffers exceed `MAX_BUFFER_BYTES`."""


class PickleTooLarge(Exception):
    """The part of a state that is not in buffers exceeds the given limit."""


class _NotPlain(Exception):
    pass


def _refuse(_: Any) -> NoReturn:
    raise _NotPlain


class StateSplitter:
    """Pickles one deployment's states. Below `Feature.STATE_BUFFERS`, all buffers stay inline."""

    def __init__(self, client: Client, catalogue: Catalogue) -> None:
        self._client = client
        self._catalogue = catalogue
        self._name = os.urandom(8)  # with the count, this makes revisions unique
        self._count = count()
        self.has_seen_large = False
        """Whether any state so far has been large enough to contain out-of-band buffers."""

    @property
    def is_enabled(self) -> bool:
        """Whether the island can store buffers out of band."""
        return self._client.level >= Feature.STATE_BUFFERS

    def pack_plain(
        self, attributes: dict[str, Any], earlier: Buffers | None, most_bytes: int | None = None
    ) -> Packed | None:
        """Pickle attributes that have only built-in types, or else return None. See `pack`."""
        with suppress(_NotPlain):
            return self.pack(_refuse, earlier, None, attributes, most_bytes)
        return None

    def pack(
        self,
        reduce: Reduce,
        earlier: Buffers | None,
        load: Callable[[bytes, Iterable[Any]], object] | None,
        value: Any,
        most_bytes: int | None = None,
        wholes: dict[int, Any] | None = None,
        ordinary: Collection[type] = (),
        loadable: bytes = b"",
    ) -> Packed:
        """Pickle a value, sharing unchanged chunks with an `earlier` copy of its buffers.

        If given, `load` must be able to load the result, unless that is the `loadable` pickle with
        the `earlier` buffers. `wholes` receives the arrays whose views stay views (see
        `find_wholes`). For `ordinary`, see `Reducer`.

        Raises `BuffersTooLarge`, `PickleTooLarge` if the pickle exceeds `most_bytes`, or any error
        from pickling and loading.
        """
        with home.set(self._client):
            splits = earlier is not None or self.is_enabled
            file = self._dump(value, reduce, most_bytes, splits, ordinary)
            if wholes is not None and file.wholes:
                wholes |= file.wholes
            pickled = file.getvalue()
            buffers = None
            if file.live.views:
                revision = self._name + next(self._count).to_bytes(8)
                buffers = Buffers.capture(file.live, earlier, revision)
            self.has_seen_large |= buffers is not None or len(pickled) > CHUNK_BYTES
            if load is not None and (pickled, buffers) != (loadable, earlier):
                _test_load(load, pickled, file.lent, buffers)
        return pickled, buffers

    def pickle_size(self, reduce: Reduce, value: Any, most_bytes: int | None = None) -> int:
        """Return the size of a value's pickle, without its out-of-band buffers. See `pack`."""
        with home.set(self._client):
            return self._dump(value, reduce, most_bytes, self.is_enabled, ()).tell()

    def _dump(
        self,
        value: Any,
        reduce: Reduce,
        most_bytes: int | None,
        splits: bool,
        ordinary: Collection[type],
    ) -> _File:
        file = _File(reduce, most_bytes, splits)
        if splits:
            pack(value, self._catalogue, file.reduce, file, file.keeps_inline, ordinary)
            # A view can precede the whole array, so this takes a second pass.
            if len(file.arrays) > 1 and (wholes := file.find_wholes()):
                file = _File(reduce, most_bytes, splits)
                file.wholes = wholes
                pack(value, self._catalogue, file.reduce, file, file.keeps_inline, ordinary)
        else:
            pack(value, self._catalogue, reduce, file, ordinary=ordinary)
        return file


def _test_load(
    load: Callable[[bytes, Iterable[Any]], object],
    pickled: bytes,
    lent: list[Any],
    buffers: Buffers | None,
) -> None:
    """Load a pickle, without copying its buffers unless its values have to write to them."""
    try:
        load(pickled, lent)
    except Exception:
        if buffers is None:
            raise
        load(pickled, buffers)
    finally:
        if "torch._utils" in sys.modules:
            release_sparse_tensors()


class _File(BytesIO):
    """Receives one pickle, and collects the buffers that are left out of it.

    Attributes:
        live: The out-of-band buffers.
        lent: The same buffers for a test load, which cannot change the actor through them.
        arrays: The NumPy arrays.
        wholes: The arrays whose views are stored as views. See `find_wholes`.
    """

    def __init__(self, reduce: Reduce, most_bytes: int | None, splits: bool) -> None:
        self._reduce = reduce
        self._most_bytes = most_bytes
        self._splits = splits
        self._reducers: dict[type, BufferReducer | None] = {}
        self._origin = 0  # of the next buffer, if it is known
        self._inline_bytes = 0
        self._buffer_bytes = 0
        self.live = LiveBuffers([], [])
        self.lent: list[Any] = []
        self.arrays: list[Any] = []
        self.wholes: dict[int, Any] = {}

    def reduce(self, value: Any) -> tuple[Any, ...] | None:
        """See `Reduce`."""
        if (reduced := self._reduce(value)) is not None:
            return reduced
        cls = type(value)
        if cls not in self._reducers:
            self._reducers[cls] = buffer_reducer(cls)
        if (reducer := self._reducers[cls]) is not None:
            if self.wholes and (whole := whole_of(value, self.wholes)) is not None:
                if whole is not value:
                    return reduce_view(value, whole)
            elif cls.__name__ == "ndarray":
                self.arrays.append(value)
            reduced, self._origin = reducer(value)
        return reduced

    def find_wholes(self) -> dict[int, Any]:
        """See `find_wholes`. Frames that were loaded as views would not copy on write."""
        return {} if any(map(is_from_pandas, self._reducers)) else find_wholes(self.arrays)

    def keeps_inline(self, buffer: pickle.PickleBuffer) -> bool:
        """Take a buffer out of band or return True, as pickle's `buffer_callback`."""
        view = buffer.raw()
        origin, self._origin = self._origin or id(view.obj), 0
        if not view or self._inline_bytes + len(view) < _INLINE_BYTES:
            self._inline_bytes += len(view)
            return True
        is_bytes = type(view.obj) is bytes and len(view.obj) == len(view)
        self._add(view, origin, view.obj if is_bytes else view.toreadonly())
        return False

    def write(self, data: Any) -> int:
        """See `io.BytesIO`."""
        size = memoryview(data).nbytes
        if size >= CHUNK_BYTES and self._splits and self._replace_header(data):
            # A view would prevent the actor's other threads from resizing a `bytearray`.
            content = data.copy() if type(data) is bytearray else data
            self._add(memoryview(content), id(data), content)
            return size
        if self._most_bytes is not None and self.tell() + size > self._most_bytes:
            raise PickleTooLarge
        return super().write(data)

    def _replace_header(self, data: Any) -> bool:
        """If the last write announced `data` as a value, refer to the next buffer instead."""
        header = _header_of(data)
        start = self.tell() - len(header)
        if not header or start < 0:
            return False
        self.seek(start)
        if self.read() != header:
            return False
        self.seek(start)
        super().write(pickle.NEXT_BUFFER)
        self.truncate()
        return True

    def _add(self, view: memoryview, origin: int, lent: Any) -> None:
        self._buffer_bytes += len(view)
        if self._buffer_bytes > MAX_BUFFER_BYTES:
            raise BuffersTooLarge(
                f"its arrays, tensors and bytes exceed the limit of {MAX_BUFFER_BYTES:,} bytes. "
                "Spread them over several actors, or load those that never change with "
                "@paxos_ray.transient(constant=True)"
            )
        self.live.views.append(view)
        self.live.origins.append(origin)
        self.lent.append(lent)


def _header_of(data: Any) -> bytes:
    """Return the opcode and length that would precede `data` as a value. Empty for a frame."""
    if type(data) is bytearray:
        return pickle.BYTEARRAY8 + len(data).to_bytes(8, "little")
    if type(data) is not bytes or data[:9] == pickle.FRAME + (len(data) - 9).to_bytes(8, "little"):
        return b""
    if len(data) >> 32:
        return pickle.BINBYTES8 + len(data).to_bytes(8, "little")
    return pickle.BINBYTES + len(data).to_bytes(4, "little")

"""The host's copy of an actor's out-of-band buffers, and the changes between two copies.

A copy is immutable, so the actor, its runs and its queries can share it across threads. Successive
copies share their unchanged chunks. See `buffer_index` for the stored form.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count, zip_longest
from typing import Final, NamedTuple, Self

from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.data.buffer_index import BUFFERS, CHUNK_BYTES, BufferIndex, chunk_key
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES, ItemsPage, PageRequest

_CHUNK_OVERHEAD: Final = ITEM_BYTES + len(chunk_key(0))
_SPARSE_BYTES: Final = CHUNK_BYTES // 8

type _Chunks = tuple[bytes, ...]


class LiveBuffers(NamedTuple):
    """The buffers that pickling found in an actor's own memory, in pickle order.

    An *origin* identifies the object that a buffer belongs to, such as an array's `id`.
    """

    views: list[memoryview]
    origins: list[int]


@dataclass(frozen=True, slots=True, eq=False)
class Buffers:
    """A copy of a state's buffers. Two copies are equal if they store the same chunks.

    Iterating yields each buffer in new, private memory, as an unpickler needs it.

    Attributes:
        chunks: The chunks of each segment.
        size: The buffers' total size, in bytes.
        origins: See `LiveBuffers`. Empty if the buffers were read from the island.
    """

    index: BufferIndex
    chunks: Mapping[int, _Chunks] = field(repr=False)
    size: int
    origins: Sequence[int] = ()

    @classmethod
    def read(cls, index: BufferIndex, read: Callable[[PageRequest], ItemsPage]) -> Self:
        """Read a stored state's buffers. Raises `LookupError` or any error from `read`."""
        size = sum(index.sizes)
        items: dict[str, bytes] = {}
        # Any keys after the last segment are another turn's drafts.
        start, end = "", chunk_key(max(index.segments) + 1)
        while start < end:
            page = read(PageRequest(BUFFERS, start, end, False, 2 * size + CHUNK_BYTES))
            items.update(zip(page.keys, (item.packed for item in page.items), strict=True))
            start = page.end
        chunks = {}
        for segment, total in _segment_sizes(index.segments, index.sizes).items():
            keys = (chunk_key(segment, number) for number in range(-(-total // CHUNK_BYTES)))
            chunks[segment] = tuple(items.get(key, b"") for key in keys)
            if sum(map(len, chunks[segment])) != total:
                raise LookupError(f"the island is missing a part of its buffer segment {segment}")
        return cls(index, chunks, size)

    @classmethod
    def capture(cls, live: LiveBuffers, earlier: Buffers | None, revision: bytes) -> Self:
        """Copy an actor's buffers, reusing the chunks of an `earlier` copy where they are equal.

        If nothing changed, the copy keeps the earlier revision.
        """
        earlier = earlier or _NO_BUFFERS
        sizes = tuple(map(len, live.views))
        if sizes == earlier.index.sizes and live.origins == earlier.origins:
            segments = earlier.index.segments
        else:
            segments = _place(live, earlier)
        members = defaultdict(list)
        for segment, view in zip(segments, live.views, strict=True):
            members[segment].append(view)
        chunks = {
            segment: _cut(views, earlier.chunks.get(segment, ()))
            for segment, views in members.items()
        }
        writable = bytes([not view.readonly for view in live.views])
        index = BufferIndex(earlier.index.revision, segments, sizes, writable)
        if index != earlier.index or chunks != earlier.chunks:
            index = index._replace(revision=revision)
        return cls(index, chunks, sum(sizes), live.origins)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Buffers):
            return NotImplemented
        is_alike = self.index._replace(revision=other.index.revision) == other.index
        return is_alike and self.chunks == other.chunks

    __hash__ = None  # type: ignore[assignment]

    def __iter__(self) -> Iterator[bytes | bytearray]:
        _, segments, sizes, writable = self.index
        places = zip(segments, _offsets(self.index), sizes, writable, strict=True)
        for segment, offset, size, is_writable in places:
            chunks = self.chunks[segment]
            if len(chunks) == 1:
                # NumPy writes to the `bytes` that it unpickles, so these must be a copy too.
                part = memoryview(chunks[0])[offset : offset + size]
                yield bytearray(part) if is_writable else bytes(part)
            else:
                yield (bytearray() if is_writable else b"").join(chunks)


_NO_BUFFERS: Final = Buffers(BufferIndex(b"", (), (), b""), {}, 0)


def stored_state(pickled: bytes, buffers: Buffers | None) -> bytes:
    """Return the state to store for a pickle and its buffers."""
    return pickled if buffers is None else buffers.index.pack() + pickled


def chunk_changes(stored: Buffers | None, new: Buffers | None) -> list[ItemChanges]:
    """Return the item changes that replace the `stored` buffers with the `new` ones."""
    before = (stored or _NO_BUFFERS).chunks
    after = (new or _NO_BUFFERS).chunks
    removed = []
    changed = {}
    growth = 0
    for segment in sorted(before.keys() | after.keys()):
        old = before.get(segment, ())
        chunks = after.get(segment, ())
        if chunks == old:
            continue
        growth += sum(map(len, chunks)) - sum(map(len, old))
        growth += _CHUNK_OVERHEAD * (len(chunks) - len(old))
        if len(chunks) < len(old):
            removed.append((chunk_key(segment, len(chunks)), chunk_key(segment + 1)))
        for number, (chunk, earlier) in enumerate(zip_longest(chunks, old[: len(chunks)])):
            if chunk != earlier:
                changed[chunk_key(segment, number)] = chunk
    if not (changed or removed):
        return []
    unused_from = chunk_key(max(before) + 1) if before else ""
    keys, items = tuple(changed), tuple(changed.values())
    return [ItemChanges(BUFFERS, tuple(removed), keys, items, unused_from, growth)]


def _cut(views: list[memoryview], earlier: _Chunks) -> _Chunks:
    """Return the chunks of a segment, copying only those that differ from the `earlier` ones."""
    content = views[0] if len(views) == 1 else memoryview(b"".join(views))
    chunks = []
    for number, start in enumerate(range(0, len(content), CHUNK_BYTES)):
        part = content[start : start + CHUNK_BYTES]
        old = earlier[number] if number < len(earlier) else b""
        # `startswith` uses `memcmp`, whereas `==` would unpack a view byte by byte.
        chunks.append(old if len(old) == len(part) and old.startswith(part) else bytes(part))
    return tuple(chunks)


def _place(live: LiveBuffers, earlier: Buffers) -> tuple[int, ...]:
    """Choose a segment for each buffer, such that few chunks change.

    The choice affects only how much is stored, because all contents are compared afterward.
    """
    _, old_segments, old_sizes, _ = earlier.index
    sizes = list(map(len, live.views))
    placed: dict[int, int] = {}  # segments by the position of a live buffer
    vacant = dict.fromkeys(range(len(old_sizes)))  # the positions of unmatched earlier buffers

    # 1. By identity. A new object can reuse a freed one's ID, so the contents must be similar.
    by_origin = {origin: old for old, origin in enumerate(earlier.origins)}
    offsets = _offsets(earlier.index)
    for new, (view, origin) in enumerate(zip(*live, strict=True)):
        old = by_origin.get(origin, -1)
        if old in vacant:
            chunks = earlier.chunks[old_segments[old]]
            if _resembles(view, chunks, offsets[old], old_sizes[old]):
                placed[new] = old_segments[old]
                del vacant[old]

    # 2. By position: among buffers of the same size, and then among large ones, which may resize.
    for longest in max((*sizes, *old_sizes)), CHUNK_BYTES:
        queues = defaultdict[int, deque[int]](deque)
        for old in vacant:
            queues[min(old_sizes[old], longest)].append(old)
        for new, size in enumerate(sizes):
            if new not in placed and (queue := queues.get(min(size, longest))):
                old = queue.popleft()
                placed[new] = old_segments[old]
                del vacant[old]

    # 3. Merge segments that removals have nearly emptied. Tiny chunks could not bypass the log.
    used = _segment_sizes(list(placed.values()), [sizes[new] for new in placed])
    sparse = {segment for segment, size in used.items() if size < _SPARSE_BYTES}
    if vacant and len(sparse) > 1:
        placed = {new: segment for new, segment in placed.items() if segment not in sparse}
        used = {segment: size for segment, size in used.items() if segment not in sparse}

    # 4. The rest go into the emptiest segment while they fit in its chunk, or else into a new one.
    unused = count(max(old_segments, default=0) + 1)
    emptiest = min(used, key=used.__getitem__, default=0)
    space = CHUNK_BYTES - used.get(emptiest, CHUNK_BYTES)
    for new, size in enumerate(sizes):
        if new in placed:
            continue
        if size <= space:
            placed[new] = emptiest
            space -= size
        else:
            placed[new] = next(unused)
            if CHUNK_BYTES - size > space:
                emptiest, space = placed[new], CHUNK_BYTES - size
    return tuple(map(placed.__getitem__, range(len(sizes))))


def _resembles(view: memoryview, chunks: _Chunks, offset: int, size: int) -> bool:
    """Return whether a small buffer equals a stored one, or a large one shares a sampled chunk."""
    if min(size, len(view)) < CHUNK_BYTES:
        return size == len(view) and chunks[0].startswith(view, offset)
    last = min(size, len(view)) // CHUNK_BYTES - 1
    return any(
        chunks[number].startswith(view[number * CHUNK_BYTES :][:CHUNK_BYTES])
        for number in (0, last // 2, last)
    )


def _offsets(index: BufferIndex) -> list[int]:
    """Return each buffer's offset in its segment."""
    ends = defaultdict[int, int](int)
    offsets = []
    for segment, size in zip(index.segments, index.sizes, strict=True):
        offsets.append(ends[segment])
        ends[segment] += size
    return offsets


def _segment_sizes(segments: Sequence[int], sizes: Sequence[int]) -> dict[int, int]:
    totals = defaultdict[int, int](int)
    for segment, size in zip(segments, sizes, strict=True):
        totals[segment] += size
    return totals

"""Describes data frames, arrays and tensors from their pickles, without their libraries.

Summarizes PyTorch, Arrow and Polars values, whose pickles are mostly raw bytes.

The libraries do not need to be installed: this module reads the stand-ins that `inspection` builds.

Finds the shapes of data frames and arrays whose classes are not loaded.

Reads the stand-in objects that `inspection` builds from their pickles.
"""

import pickletools
import struct
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from io import BytesIO
from math import prod
from typing import Any, Final, NamedTuple

_STORAGES: Final = {
    "BoolStorage": ("bool", "?"),
    "ByteStorage": ("uint8", "B"),
    "CharStorage": ("int8", "b"),
    "ShortStorage": ("int16", "h"),
    "IntStorage": ("int32", "i"),
    "LongStorage": ("int64", "q"),
    "HalfStorage": ("float16", "e"),
    "BFloat16Storage": ("bfloat16", "H"),
    "FloatStorage": ("float32", "f"),
    "DoubleStorage": ("float64", "d"),
    "ComplexFloatStorage": ("complex64", ""),
    "ComplexDoubleStorage": ("complex128", ""),
}
"""The dtype and `struct` item format for each PyTorch storage class."""

_ITEM_FORMATS: Final = dict(_STORAGES.values())

_STORAGE_PICKLES: Final = 5  # these are followed by the storage's item count and its items
_FLOAT32_DIGITS: Final = 7
_UNKNOWN_FORM: Final = AttributeError, LookupError, TypeError, ValueError, struct.error

# Field positions in Arrow's IPC tables, followed by IPC message types.
_HEADER_TYPE, _HEADER, _BODY_LENGTH = 1, 2, 3
_SCHEMA_FIELDS, _BATCH_LENGTH = 1, 0
_SCHEMA, _BATCH = 1, 3

_MAX_PARTS = 100  # how many objects to search for the length of an index


class Summary(NamedTuple):
    """The information that is displayed for a value."""

    class_name: str
    fields: dict[str, Any]


def summary_of(module: str, name: str, args: tuple[Any, ...]) -> Summary | None:
    """Summarize the value that the named function or class builds from arguments or state.

    Returns None for other libraries and for unknown pickle formats.
    """
    with suppress(*_UNKNOWN_FORM):
        match module.partition(".")[0]:
            case "torch":
                return _of_torch(name, args)
            case "pyarrow":
                return _of_arrow(name, args)
            case "polars":
                return _of_polars(name, args)
    return None


def _of_torch(name: str, args: tuple[Any, ...]) -> Summary | None:
    match name, args:
        case "_rebuild_tensor_v2", (storage, offset, shape, _, _, _, *flags):
            packed, start, dtype = _read_storage(storage)
            item_format = _ITEM_FORMATS.get(dtype) if isinstance(packed, bytes | bytearray) else ""
            if prod(shape) != 1 or not item_format or any(flags):  # a flag may negate the items
                return Summary("Tensor", {"shape": shape, "dtype": dtype})
            position = start + offset * struct.calcsize(item_format)
            (item,) = struct.unpack_from(f"<{item_format}", packed, position)
            value = _as_shown(item, dtype)
            for _ in shape:
                value = [value]
            return Summary("Tensor", {"value": value, "dtype": dtype})
        case "_rebuild_tensor_v3", (_, _, shape, _, _, _, dtype, *_):
            return Summary("Tensor", {"shape": shape, "dtype": repr(dtype)})
        case "_rebuild_meta_tensor_no_storage", (dtype, shape, *_):
            return Summary("Tensor", {"shape": shape, "dtype": repr(dtype)})
        case "_rebuild_qtensor", (_, _, shape, *_):
            return Summary("Tensor", {"shape": shape})
        case "_rebuild_sparse_tensor", (layout, parts):
            (size,) = (each for each in parts if getattr(each, "class_name", "") == "Size")
            return Summary("Tensor", {"shape": size.values[0], "layout": layout.values[0]})
        case "_rebuild_parameter" | "_rebuild_parameter_with_state", (tensor, *_):
            return Summary("Parameter", tensor.fields)
        case "_rebuild_from_type_v2", (rebuild, cls, arguments, _):
            return Summary(repr(cls), rebuild(*arguments).fields)
    return None


def _read_storage(storage: Any) -> tuple[Any, int, str]:
    """Return a storage's bytes, if they were loaded, the offset of its first item and its dtype."""
    if storage.class_name == "stored_storage":
        content, dtype, _ = storage.values
        return content, 0, repr(dtype)
    (packed,) = storage.values
    file = BytesIO(packed)
    (name,) = [
        str(argument).removeprefix("torch ")
        for _ in range(_STORAGE_PICKLES)
        for opcode, argument, _ in pickletools.genops(file)
        if opcode.name == "GLOBAL"
    ]
    dtype, _ = _STORAGES[name]
    return packed, file.tell() + struct.calcsize("<q"), dtype


def _as_shown(item: Any, dtype: str) -> Any:
    """Round a number to drop the digits that its dtype cannot represent."""
    if dtype == "bfloat16":  # the upper half of a float32
        (item,) = struct.unpack("<f", struct.pack("<I", item << 16))
    is_short = type(item) is float and dtype != "float64"
    return float(f"{item:.{_FLOAT32_DIGITS}g}") if is_short else item


def _of_arrow(name: str, args: tuple[Any, ...]) -> Summary | None:
    match name, args:
        case "_restore_array", ((kind, length, *_),):
            return Summary("Array", {"shape": (length,), "type": _arrow_type(kind)})
        case "chunked_array", (chunks, kind):
            length = sum(chunk.fields["shape"][0] for chunk in chunks)
            return Summary("ChunkedArray", {"shape": (length,), "type": _arrow_type(kind)})
        case "scalar", (value, kind):
            return Summary("Scalar", {"value": value, "type": _arrow_type(kind)})
        case "_reconstruct_table" | "_reconstruct_record_batch", (columns, _):
            rows = columns[0].fields["shape"][0] if columns else 0
            class_name = "Table" if name == "_reconstruct_table" else "RecordBatch"
            return Summary(class_name, {"shape": (rows, len(columns))})
    return None


def _arrow_type(kind: Any) -> str:
    return str(kind.values[0] if kind.class_name == "type_for_alias" else kind.class_name)


def _of_polars(name: str, args: tuple[Any, ...]) -> Summary | None:
    match name, args:
        case "DataFrame" | "Series", (bytes(stream),):
            rows, columns = _shape_of_stream(stream)
            return Summary(name, {"shape": (rows, columns) if name == "DataFrame" else (rows,)})
        case "LazyFrame" | "Expr", (bytes(),):
            return Summary(name, {})
    return None


class _Table(NamedTuple):
    """A FlatBuffers table at offset `start` in `data`."""

    data: bytes
    start: int

    def number(self, field: int, item_format: str) -> int:
        position = self._position(field)
        return _read(item_format, self.data, position) if position else 0

    def target(self, field: int) -> int:
        """Return the position of the table or vector that a field refers to."""
        return self._position(field) + self.number(field, "<I")

    def _position(self, field: int) -> int:
        """Return a field's position, or 0 if it has its default value."""
        offsets = self.start - _read("<i", self.data, self.start)
        entry = 4 + 2 * field  # skip the vtable size and the table size
        is_listed = entry < _read("<H", self.data, offsets)
        offset = _read("<H", self.data, offsets + entry) if is_listed else 0
        return offset and self.start + offset


def _shape_of_stream(stream: bytes) -> tuple[int, int]:
    """Return the row and column counts of an Arrow IPC stream."""
    rows = columns = 0
    for message in _messages_in(stream):
        header = _Table(stream, message.target(_HEADER))
        if message.number(_HEADER_TYPE, "B") == _SCHEMA:
            columns = _read("<I", stream, header.target(_SCHEMA_FIELDS))
        elif message.number(_HEADER_TYPE, "B") == _BATCH:
            rows += header.number(_BATCH_LENGTH, "<q")
    return rows, columns


def _messages_in(stream: bytes) -> Iterator[_Table]:
    """Yield the messages. Each consists of a marker, the metadata size, metadata and a body."""
    position = 0
    while stream.startswith(b"\xff\xff\xff\xff", position):
        size = _read("<I", stream, position + 4)
        if not size:
            return
        start = position + 8
        message = _Table(stream, start + _read("<I", stream, start))
        yield message
        position = start + size + message.number(_BODY_LENGTH, "<Q")
    raise ValueError("not an Arrow stream")


def _read(item_format: str, data: bytes, position: int) -> int:
    number: int = struct.unpack_from(item_format, data, position)[0]
    return number


def is_frame(state: Any) -> bool:
    """Return whether this is the pickled state of a pandas DataFrame, Series or subclass."""
    return type(state) is dict and "_mgr" in state and "_typ" in state


def frame_shape(state: dict[str, Any]) -> tuple[int, ...] | None:
    """Return a pickled frame's shape, or None if pandas used an unknown pickle format."""
    try:
        first, second, *_ = state["_mgr"].values
        axes = first if state["_typ"] == "series" else second
        return tuple(map(_length, reversed(axes)))
    except AttributeError, LookupError, TypeError, ValueError:
        return None


def _length(index: Any) -> int:
    """Return an index's length, taken from the nearest array in it. Raises `LookupError`."""
    _, arguments = index.values
    if "stop" in arguments:
        return len(range(arguments["start"], arguments["stop"], arguments["step"]))
    left = deque(arguments[name] for name in ("codes", "left", "data") if name in arguments)
    for _ in range(_MAX_PARTS):
        part = left.popleft()
        if type(part).__name__ == "ndarray":
            return len(part)
        if getattr(part, "class_name", "") in ("Array", "ChunkedArray", "ndarray"):  # not loaded
            length, *_ = part.fields["shape"]
            return int(length)
        left.extend(_parts(part))
    raise LookupError


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list | tuple):
        return value
    return *getattr(value, "values", ()), *(getattr(value, "fields", None) or {}).values()

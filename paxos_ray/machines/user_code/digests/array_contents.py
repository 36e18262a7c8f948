"""Extracts the contents of torch, pyarrow, polars and pandas values for digests.

Their pickles cannot be compared: torch's contain a memory address, and the others depend on how a
value is sliced and chunked. This module does not import those libraries. Stored digests depend on
what these functions return.
"""

import sys
from array import array
from collections.abc import Callable
from ctypes import c_char
from hashlib import blake2b
from typing import Any, Final

_TABLES: Final = (
    *(("pyarrow", name) for name in ("Array", "ChunkedArray", "RecordBatch", "Table")),
    *(("polars", name) for name in ("Series", "DataFrame")),
)
_ROWS_AT_ONCE: Final = 1 << 16  # how many rows to convert to Python objects at a time


def is_instance(value: Any, module: str, name: str) -> bool:
    """Check a value against a class from a library that might not be imported."""
    return issubclass(type(value), getattr(sys.modules.get(module), name, ()))


def is_table(value: Any) -> bool:
    """Return whether a value is a pyarrow or polars table or column."""
    if "pyarrow" not in sys.modules and "polars" not in sys.modules:
        return False
    return any(is_instance(value, module, name) for module, name in _TABLES)


def tensor_content(value: Any, digest: Callable[[Any], bytes] | None = None) -> list[Any] | None:
    """Return a tensor's contents, independent of its device and strides.

    Returns None for other values and for tensors that have no data of their own. `digest` replaces
    the default hash of the tensor's memory.
    """
    if not is_instance(value, "torch", "Tensor"):
        return None
    torch = sys.modules["torch"]
    is_wrapper = type(value).__torch_dispatch__ is not torch.Tensor.__torch_dispatch__
    if is_wrapper or torch.nn.parameter.is_lazy(value) or value.is_meta:
        return None
    tensor = value.detach()
    items = _tensor_items(tensor.cpu(), torch, digest or _digest)
    return [str(tensor.dtype), str(tensor.layout), value.requires_grad, items]


def _tensor_items(tensor: Any, torch: Any, digest: Callable[[Any], bytes]) -> list[Any]:
    if tensor.is_nested:
        return [_tensor_items(each, torch, digest) for each in tensor.unbind()]
    if tensor.is_quantized:
        tensor = tensor.dequantize()
    elif tensor.is_mkldnn:
        tensor = tensor.to_dense()
    elif tensor.layout != torch.strided:
        sparse = tensor.to_sparse_coo().coalesce()
        parts = sparse.indices(), sparse.values()
        return [tuple(tensor.shape), *(_tensor_items(each, torch, digest) for each in parts)]
    dense = tensor.resolve_conj().resolve_neg().contiguous()
    # NumPy may not be installed, and it does not support some types, such as bfloat16.
    memory = (c_char * (dense.numel() * dense.element_size())).from_address(dense.data_ptr())
    return [tuple(dense.shape), digest(memory)]


def table_content(value: Any) -> list[Any]:
    """Return the names, types and items of a table or column (see `is_table`)."""
    if is_instance(value, "polars", "DataFrame"):
        return [table_content(column) for column in value.get_columns()]
    if is_instance(value, "polars", "Series"):
        return [value.name, str(value.dtype), _polars_items(value)]
    if is_instance(value, "pyarrow", "Table") or is_instance(value, "pyarrow", "RecordBatch"):
        return [value.num_rows, value.schema.names, *map(_arrow_items, value.columns)]
    return _arrow_items(value)


def is_frame(value: Any) -> bool:
    """Return whether a value is a plain pandas `DataFrame` or `Series`."""
    pandas = sys.modules.get("pandas")
    return type(value) in (getattr(pandas, "DataFrame", None), getattr(pandas, "Series", None))


def frame_content(value: Any) -> list[Any]:
    """Return the labels, types and items of a frame or series (see `is_frame`)."""
    columns = [(value.name, value)] if value.ndim == 1 else value.items()
    items = [[name, column.dtype.kind, cells_of(column)] for name, column in columns]
    return [list(value.index.names), cells_of(value.index), items]


def cells_of(column: Any) -> Any:
    """Return the items of a pandas series or index.

    Strings and times are converted, because their types vary between pandas versions.
    """
    is_numeric = is_instance(column.dtype, "numpy", "dtype") and column.dtype.kind in "biufc"
    return column.to_numpy() if is_numeric else column.tolist()


def _polars_items(series: Any) -> list[Any]:
    kind = series.dtype.base_type().__name__
    if kind == "Object":
        return [series.to_list()]
    nulls = _digest_of_rows(series.is_null()) if series.null_count() else b""
    series = series.drop_nulls()
    if kind == "Array":
        series = series.arr.to_list()
    items: list[Any]
    if kind == "Struct":
        items = [_polars_items(series.struct.field(name)) for name in series.struct.fields]
    elif kind in ("Array", "List"):
        lengths = series.list.len()
        filled = series.filter(lengths > 0)
        items = [_digest_of_rows(lengths), len(filled) and _polars_items(filled.explode())]
    else:
        # Python's time types have no nanoseconds, and category codes vary between processes.
        items = [_digest_of_rows(series.to_physical() if series.dtype.is_temporal() else series)]
    return [len(series), nulls, *items]


def _digest_of_rows(series: Any) -> bytes:
    hasher = blake2b(digest_size=16)
    for start in range(0, len(series), _ROWS_AT_ONCE):
        rows = series.slice(start, _ROWS_AT_ONCE).to_list()
        hasher.update(array("d", rows) if series.dtype.is_float() else ascii(rows).encode())
    return hasher.digest()


def _arrow_items(column: Any) -> list[Any]:
    """Return a pyarrow column's contents, ignoring bytes under nulls or outside the slice."""
    arrow = sys.modules["pyarrow"]
    kind = column.type
    # The names of list fields, such as `item` and `element`, are irrelevant.
    name = type(kind).__name__ if kind.num_fields else str(kind)
    if isinstance(kind, arrow.BaseExtensionType):
        parts = [each.storage for each in getattr(column, "chunks", [column])]
        return [name, _arrow_items(arrow.chunked_array(parts, kind.storage_type))]
    if arrow.types.is_dictionary(kind):
        parts = [each.dictionary_decode() for each in getattr(column, "chunks", [column])]
        return [name, _arrow_items(arrow.chunked_array(parts, kind.value_type))]
    is_text = name.removeprefix("large_").removesuffix("_view") in ("string", "binary")
    is_list = isinstance(kind, arrow.ListType | arrow.LargeListType | arrow.FixedSizeListType)
    is_list &= not arrow.types.is_map(kind)
    is_packed = kind.num_buffers == 2 and not kind.num_fields and not is_text
    if not (is_text or is_list or is_packed or arrow.types.is_struct(kind)):
        return [str(kind), column.to_pylist()]
    if is_text:
        column = column.cast(arrow.large_binary())
    if isinstance(column, arrow.ChunkedArray):
        column = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
    nulls = b""
    if column.null_count:
        nulls = _digest(_packed(column.is_null()))
        column = column.drop_null()
    if is_text:
        items = _arrow_texts(column)
    elif is_list:
        items = [_digest(_packed(column.value_lengths())), _arrow_items(column.flatten())]
    elif is_packed:
        items = [_digest(_packed(column))]
    else:
        items = [[field.name for field in kind], *map(_arrow_items, column.flatten())]
    return [name, len(column), nulls, *items]


def _arrow_texts(column: Any) -> list[Any]:
    if not len(column):
        return []
    _, offsets, data = column.buffers()
    bounds = memoryview(offsets)[8 * column.offset :][: 8 * (len(column) + 1)].cast("q")
    lengths = sys.modules["pyarrow.compute"].binary_length(column)  # imported by `cast`
    return [_digest(_packed(lengths)), _digest(memoryview(data or b"")[bounds[0] : bounds[-1]])]


def _packed(column: Any) -> Any:
    """Return the bytes of a pyarrow array of fixed-size, non-null items."""
    if not len(column):
        return b""
    if column.type.bit_width == 1:
        column = column.cast("uint8")
    width = column.type.bit_width // 8
    _, data = column.buffers()
    return memoryview(data)[column.offset * width :][: len(column) * width]


def _digest(data: Any) -> bytes:
    return blake2b(data, digest_size=16).digest()

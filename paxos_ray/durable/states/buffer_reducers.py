"""Pickles NumPy, Arrow and torch values so that their memory is a buffer, with a known origin.

This module never imports a library, except to load a state that contains its values.
"""

import sys
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from ctypes import c_ubyte, memmove
from importlib import import_module
from pickle import PickleBuffer
from typing import Any, Final

from paxos_ray.durable.data.buffer_index import CHUNK_BYTES

_PADDING_BYTES: Final = 64
_VIEW_BYTES: Final = 16  # per string

type Reduction = tuple[Any, ...]
type BufferReducer = Callable[[Any], tuple[Reduction, int]]
"""Returns a value's reduction, and the origin of its buffer. See `LiveBuffers`."""


def buffer_reducer(cls: type) -> BufferReducer | None:
    """Return the reducer for a class whose instances own a buffer, or else None."""
    match cls.__module__, cls.__name__:
        case "numpy", "ndarray":
            return _reduce_array
        case "pyarrow.lib", "Buffer" | "ResizableBuffer":
            return lambda buffer: (buffer.__reduce_ex__(5), buffer.address)
        case "torch.storage", "TypedStorage" | "UntypedStorage":
            return _reduce_storage
    return None


def is_from_pandas(cls: type) -> bool:
    """Return whether pandas defines a class."""
    return str(cls.__module__).startswith("pandas")


def reduce_arrow_slice(array: Any) -> Reduction | None:
    """Reduce an Arrow array without the rest of the memory that it was sliced from.

    Returns None if the array is no slice.
    """
    arrow = sys.modules["pyarrow"]
    if arrow.types.is_string_view(array.type) or arrow.types.is_binary_view(array.type):
        # Concatenating these would keep all the strings that any view referred to.
        compact = array.cast(arrow.large_binary())
        if 2 * (compact.nbytes + _VIEW_BYTES * len(array)) >= array.get_total_buffer_size():
            return None
        compact = compact.cast(array.type)
    elif array.offset or array.get_total_buffer_size() - array.nbytes > _PADDING_BYTES:
        compact = arrow.concat_arrays([array])
    else:
        return None
    reduced: Reduction = compact.__reduce__()
    return reduced


def find_wholes(arrays: list[Any]) -> dict[int, Any]:
    """Find the NumPy arrays that span all the memory of which other `arrays` are views.

    Returns them by the ID of the array that owns that memory.
    """
    families = defaultdict[int, list[Any]](list)
    for array in arrays:
        families[id(_owner_of(array))].append(array)
    wholes: dict[int, Any] = {}
    for owner_id, family in families.items():
        for array in family if len(family) > 1 else ():
            owner = _owner_of(array)
            is_whole = array.nbytes == owner.nbytes and array.flags.forc and owner.flags.forc
            if is_whole and array.flags.writeable and array.dtype.kind in "biufc":
                wholes.setdefault(owner_id, array)
    return wholes


def whole_of(value: Any, wholes: dict[int, Any]) -> Any:
    """Return the result of `find_wholes` that a value is or is a view of, or else None."""
    is_array = wholes and type(value) is sys.modules["numpy"].ndarray and value.size
    return wholes.get(id(_owner_of(value))) if is_array else None


def reduce_view(view: Any, whole: Any) -> Reduction:
    """Reduce a NumPy array so that it is loaded as a view of a contiguous one."""
    offset = view.__array_interface__["data"][0] - whole.__array_interface__["data"][0]
    reduced = type(view), (view.shape, view.dtype, whole, offset, view.strides)
    return reduced if view.flags.writeable else (*reduced, False, None, None, type(view).setflags)


def release_sparse_tensors() -> None:
    """Release the sparse tensors that this thread has unpickled.

    Torch keeps them for the next `torch.load` to validate, which a test load's would fail.
    """
    with suppress(Exception):  # it releases them even if they are invalid
        sys.modules["torch._utils"]._validate_loaded_sparse_tensors()  # noqa: SLF001


def _owner_of(array: Any) -> Any:
    return array.base if type(array.base) is type(array) else array


def _reduce_array(array: Any) -> tuple[Reduction, int]:
    reduced = array.__reduce_ex__(5)
    match reduced:
        case make, arguments, (*description, bytes(items)):  # it has gaps, or contains times
            reduced = make, arguments, (*description, PickleBuffer(items))
    return reduced, id(array)


def _reduce_storage(storage: Any) -> tuple[Reduction, int]:
    """Reduce a tensor's storage, which torch would serialize along with its address."""
    dtype = getattr(storage, "dtype", sys.modules["torch"].uint8)
    memory = getattr(storage, "_untyped_storage", storage)  # `untyped()` logs a deprecation
    local = memory.cpu()
    # NumPy may not be installed, and `Tensor.numpy` would forbid resizing the tensor.
    view: Any = (c_ubyte * local.nbytes()).from_address(local.data_ptr())
    view.owner = local
    buffer = PickleBuffer(view) if len(view) else b""
    return (stored_storage, (buffer, dtype, str(memory.device))), memory.data_ptr()


def stored_storage(content: bytes | bytearray | memoryview, dtype: Any, device: str) -> Any:
    """Rebuild a torch storage. Stored states refer to this function by name."""
    torch = import_module("torch")
    size = len(content)
    if type(content) is memoryview and size >= CHUNK_BYTES:
        memory = torch.UntypedStorage(size, device="meta")  # a test load, which copies nothing
    else:
        # Torch's own allocation is resizable, and its alignment can affect numerical results.
        memory = torch.UntypedStorage(size, device="cpu")
        source = content if type(content) is bytearray else bytearray(content)
        memmove(memory.data_ptr(), (c_ubyte * size).from_buffer(source), size)
        if device != "cpu":
            memory = torch.UntypedStorage(size, device=torch.device(device)).copy_(memory)
    return torch.storage.TypedStorage(wrap_storage=memory, dtype=dtype, _internal=True)

"""The model of the map."""

import operator
from typing import Any, NamedTuple, override

from paxos_ray.simulation.histories.history import InvalidHistory
from tests.simulator.workloads.models.model import (
    READS,
    CallContext,
    ObjectModel,
    Refusal,
    Session,
    stamp_after,
    with_defaults,
)

WRONG_VALUE = Refusal("WrongValue")
_ORDERS = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class MapRecord(NamedTuple):
    """The value of a key, and its versions."""

    value: Any
    version: int
    created: int
    expires: int | None
    owner: Session | None


class MapState(NamedTuple):
    """The state: the pairs, ordered by key."""

    revision: int = 0
    pairs: tuple[tuple[str, MapRecord], ...] = ()


class MapModel(ObjectModel):
    """See `machines.Map`. Values must be hashable, and `True` equals 1 here."""

    kind = "map"
    initial = MapState()

    def due(self, state: MapState) -> list[tuple[int, Any]]:
        """See `ObjectModel.due`: times to live."""
        return sorted((pair.expires, key) for key, pair in state.pairs if pair.expires is not None)

    @override
    def step(
        self, state: MapState, method: str, arguments: tuple[Any, ...]
    ) -> tuple[MapState, Any]:
        context, *rest = arguments
        pairs = dict(state.pairs)
        seen = [_visible(pairs)]
        result = _execute(pairs, state.revision, context, method, rest, seen)
        if isinstance(result, Refusal):
            return state, result
        # A transaction may put a key and then delete it. The version has been returned, so it is
        # not used again.
        changed = any(visible != seen[0] for visible in (*seen, _visible(pairs)))
        return MapState(state.revision + changed, tuple(sorted(pairs.items()))), result


def _visible(pairs: dict[str, MapRecord]) -> dict[str, MapRecord]:
    return {key: pair._replace(expires=None) for key, pair in pairs.items()}


def _execute(
    pairs: dict[str, MapRecord],
    revision: int,
    context: CallContext,
    method: str,
    rest: list[Any],
    seen: list[dict[str, MapRecord]],
) -> Any:
    """Apply a call to `pairs` and return its result.

    `seen` collects the pairs after each part of a transaction.
    """
    match method, rest:
        case "session_ended", []:
            for key in [k for k, pair in pairs.items() if pair.owner == context.session]:
                del pairs[key]
            return None
        case "over", [keys]:
            for key in keys:
                pairs.pop(key, None)
            return None
        case "transaction", [compares, then, *otherwise]:
            succeeded = all(_holds(pairs, *compare) for compare in compares)
            branch = then if succeeded else otherwise[0] if otherwise else ()
            answers = []
            for name, *arguments in branch:
                answers.append(_execute(pairs, revision, context, name, arguments, seen))
                seen.append(_visible(pairs))
                if isinstance(answers[-1], Refusal):
                    return answers[-1]
            return succeeded, answers
    if method in READS["map"]:
        return _query(pairs, revision, method, rest)
    return _change(pairs, revision, context, method, rest)


def _change(
    pairs: dict[str, MapRecord], revision: int, context: CallContext, method: str, rest: list[Any]
) -> Any:
    match method, rest:
        case "put", [key, value, *more]:
            ttl_ms, ephemeral = with_defaults(more, None, False)
            created = pairs[key].created if key in pairs else revision + 1
            owner = context.session if ephemeral else None
            pairs[key] = MapRecord(
                value, revision + 1, created, stamp_after(context.stamp, ttl_ms), owner
            )
            return revision + 1
        case "put_if_absent", [key, *more]:
            if key in pairs:
                return None
            return _change(pairs, revision, context, "put", [key, *more])
        case "put_if_version", [key, version, *more]:
            if (pairs[key].version if key in pairs else 0) != version:
                return None
            return _change(pairs, revision, context, "put", [key, *more])
        case "compare_and_set", [key, expected, new]:
            if key not in pairs or not _same(pairs[key].value, expected):
                return False
            pairs[key] = pairs[key]._replace(value=new, version=revision + 1)
            return True
        case "increment", [key, *more]:
            by = more[0] if more else 1
            if key not in pairs:
                pairs[key] = MapRecord(0, revision + 1, revision + 1, None, None)
            if type(pairs[key].value) is not int:
                return WRONG_VALUE
            total = pairs[key].value + by
            pairs[key] = pairs[key]._replace(value=total, version=revision + 1)
            return total
        case "delete", [key, *version]:
            if key not in pairs or (version not in ([], [None], [pairs[key].version])):
                return False
            del pairs[key]
            return True
        case "delete_range", _:
            start, end = with_defaults(rest, "", None)
            return _delete(pairs, [key for key in pairs if _between(key, start, end)])
        case "delete_prefix", [prefix]:
            return _delete(pairs, [key for key in pairs if key.startswith(prefix)])
        case "touch", [key, *ttl]:
            if key in pairs:
                expires = stamp_after(context.stamp, ttl[0] if ttl else None)
                pairs[key] = pairs[key]._replace(expires=expires)
            return key in pairs
    raise InvalidHistory(f"a map has no {method}{tuple(rest)!r}")


def _query(pairs: dict[str, MapRecord], revision: int, method: str, rest: list[Any]) -> Any:
    match method, rest:
        case "get", [key, *default]:
            return pairs[key].value if key in pairs else default[0] if default else None
        case "entry", [key]:
            return tuple(pairs[key]) if key in pairs else None
        case "contains", [key]:
            return key in pairs
        case "range", _:
            start, end, limit, reverse = with_defaults(rest, "", None, None, False)
            keys = sorted((key for key in pairs if _between(key, start, end)), reverse=reverse)
            return _listed(pairs, keys, limit, reverse)
        case "prefix", [prefix, *more]:
            limit, cursor = with_defaults(more, None, None)
            keys = sorted(k for k in pairs if k.startswith(prefix) and k >= (cursor or ""))
            return _listed(pairs, keys, limit, False)
        case "count", _:
            return sum(key.startswith(rest[0] if rest else "") for key in pairs)
        case "revision", []:
            return revision
    raise InvalidHistory(f"a map has no {method}{tuple(rest)!r}")


def _listed(pairs: dict[str, MapRecord], keys: list[str], limit: int | None, reverse: bool) -> Any:
    items = [(key, pairs[key].value, pairs[key].version) for key in keys[:limit]]
    if len(items) == len(keys):
        return items, None
    return items, items[-1][0] if reverse else keys[len(items)]


def _between(key: str, start: str, end: str | None) -> bool:
    return start <= key and (end is None or key < end)


def _delete(pairs: dict[str, MapRecord], keys: list[str]) -> int:
    for key in keys:
        del pairs[key]
    return len(keys)


def _same(one: Any, other: Any) -> bool:
    """Return whether two values match in value and type, unlike 1 and `Decimal(1)`."""
    return type(one) is type(other) and bool(one == other)


def _holds(pairs: dict[str, MapRecord], key: str, field: str, order: str, operand: Any) -> bool:
    if field == "value":
        if key not in pairs:
            return order == "!="
        return _same(pairs[key].value, operand) is (order == "==")
    if field == "exists":
        return bool(_ORDERS[order](key in pairs, operand))
    return bool(_ORDERS[order](getattr(pairs[key], field) if key in pairs else 0, operand))

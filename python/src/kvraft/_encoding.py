"""How keys, values and durations are written in URLs and in JSON."""

import base64
import math
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote_from_bytes, urlencode

Data = str | bytes
"""A key, a value or the name of a lock. Text stands for its bytes in UTF-8."""


def to_bytes(what: str, data: Data) -> bytes:
    """Returns the bytes of `data`. `what` names it in the error for a wrong type."""
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"the {what} must be str or bytes, not {type(data).__name__}")


def path_of(route: str, what: str, name: Data) -> str:
    """Returns the path of a key or a lock below `route`."""
    encoded = to_bytes(what, name)
    if not encoded:
        # The route alone is another request, such as the list of all keys.
        raise ValueError(f"the {what} is empty")
    # Slashes are escaped, so that no proxy simplifies a key such as `a//b` or `a/../b`.
    return route + quote_from_bytes(encoded, safe="")


def with_query(path: str, query: Mapping[str, object]) -> str:
    """Returns a request target with the parameters that are neither None nor False."""
    given = [
        (name, "true" if value is True else value)
        for name, value in query.items()
        if value is not None and value is not False
    ]
    return f"{path}?{urlencode(given)}" if given else path


def integer(what: str, number: int) -> str:
    """Returns the digits of a whole number."""
    if not isinstance(number, int):
        raise TypeError(f"{what} must be int, not {type(number).__name__}")
    return f"{number:d}"


def moment(at: int | str | None) -> int | str | None:
    """Returns `at`, unless its type could be taken for another moment than the caller means."""
    if at is None or isinstance(at, int | str):
        return at
    wanted = 'a position, or text such as "10m" or "2027-01-31T14:30:00Z"'
    raise TypeError(f"at must be {wanted}, not {type(at).__name__}")


def duration(what: str, seconds: float) -> str:
    """Returns a number of seconds in the notation of the API."""
    check_seconds(what, seconds)
    if math.isinf(seconds):
        raise ValueError(f"{what} must be finite")
    return f"{math.ceil(round(seconds * 1000, 3))}ms"


def check_seconds(what: str, seconds: float) -> None:
    """Raises an error unless `seconds` is a number of seconds."""
    if not isinstance(seconds, int | float):
        raise TypeError(f"{what} must be a number of seconds, not {type(seconds).__name__}")
    if seconds < 0 or math.isnan(seconds):
        raise ValueError(f"{what} must be 0 or more seconds, not {seconds}")


def to_field(name: str, data: bytes) -> dict[str, str]:
    """Returns the JSON field for `data`: text if it is UTF-8, and otherwise base64."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_b64": base64.b64encode(data).decode()}


def from_field(name: str, document: Mapping[str, Any]) -> bytes:
    """Returns the bytes of a JSON field in either form, or no bytes if the field is missing."""
    text: str | None = document.get(name)
    return base64.b64decode(document.get(f"{name}_b64", "")) if text is None else text.encode()

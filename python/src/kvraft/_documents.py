"""What reads return: the JSON objects of the API, with typed properties for their fields."""

from collections.abc import Iterable, Mapping
from typing import Any

from ._encoding import from_field


def value_of(document: Mapping[str, Any]) -> bytes:
    """Returns the bytes of the value in any JSON object of the API."""
    return from_field("value", document)


class Document(dict[str, Any]):
    """A JSON object with a key and a value. As a dict, it also has the fields of newer nodes."""

    @property
    def key(self) -> bytes:
        return from_field("key", self)

    @property
    def value(self) -> bytes:
        """The value, which is empty if there is none."""
        return value_of(self)

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError if it is not UTF-8."""
        return self.value.decode()


class Record(Document):
    """A key with its value."""

    @property
    def version(self) -> int:
        """A number that grows with each write of the key."""
        return int(self["version"])

    @property
    def lease_id(self) -> str | None:
        """The lease with which the key expires, if it has one."""
        return self.get("lease_id")

    @property
    def ttl(self) -> float | None:
        """The seconds that the key had left when it was read, if it has a lease."""
        return self["remaining_ms"] / 1000 if "remaining_ms" in self else None


class Event(Document):
    """A change of a key. The value of an `append` is only the appended part."""

    @property
    def kind(self) -> str:
        """One of `put`, `append`, `delete` and `expire`."""
        return str(self["event"])

    @property
    def version(self) -> int:
        return int(self["version"])

    @property
    def position(self) -> int:
        """The position in the log, which the changes of one transaction share."""
        return int(self["position"])

    @property
    def user(self) -> str | None:
        """The user who has made the change, if it has one."""
        return self.get("user")


class Claim(Document):
    """A client that holds a lock or waits for it. The key is the name of the lock."""

    @property
    def token(self) -> int:
        """The fencing token."""
        return int(self["token"])

    @property
    def held(self) -> bool:
        return bool(self["held"])


class Listing(list[Record]):
    """Keys in the order of their bytes, as they were at `position`."""

    def __init__(self, records: Iterable[Record], position: int) -> None:
        super().__init__(records)
        self.position = position

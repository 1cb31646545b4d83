"""The exceptions. Their class says whether a write may have taken effect."""


class Error(Exception):
    """The base of all exceptions of this package."""


class Refused(Error):
    """Not done: the request has changed nothing, and never will.

    `status` is the HTTP status of the refusal, or None if no node has answered.
    """

    def __init__(self, status: int | None, message: str) -> None:
        super().__init__(status, message)
        self.status = status
        self.message = message

    def __str__(self) -> str:
        return f"{self.status}: {self.message}" if self.status else self.message


class Unavailable(Refused):
    """Not done, because no node could serve the request in time. A later one may succeed."""


class ConditionFailed(Refused):
    """Not done, because the key does not meet the condition of the write."""

    version: int | None = None
    """The version of the key, or None if the key does not exist."""


class PositionGone(Refused):
    """The history no longer has the position that a read or a watch needs."""

    oldest: int | None = None
    """The oldest position that the history has."""


class Unknown(Error):
    """The write may have taken effect, or may still do so. Repeating it could count twice."""


class NotHeld(Error):
    """The client did not get the lock, so the `with` block has not run."""


class LeaseLost(Error):
    """A lease has ended while it was in use, or has not been renewed in time."""


class LockLost(LeaseLost):
    """A lock has been lost while it was in use, so another client may hold it."""

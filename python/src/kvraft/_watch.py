"""A watch, which reads server-sent events and resumes at another node when its stream ends."""

import bisect
import contextlib
import json
import threading
from collections import deque
from collections.abc import Mapping
from typing import Self

from ._documents import Event
from ._encoding import with_query
from ._nodes import NETWORK_ERRORS
from ._transport import PAUSE_MIN, Reply, Transport, now

# The seconds after which a node sends an id even if nothing has changed.
KEEPALIVE = 15.0

READ_LEN_MAX = 1 << 16


class Watch:
    """An iterator over changes, which yields each once and in order.

    One thread may iterate, and any may call `close`. After an exception, iterating again resumes.
    """

    def __init__(
        self, transport: Transport, keys: Mapping[str, bytes], since: int, timeout: float
    ) -> None:
        self.position = since
        """The position up to which all changes have been yielded, for `since` of a later watch."""
        self._transport = transport
        self._keys = keys
        self._end = now() + timeout
        self._closed = threading.Event()
        self._stream: Stream | None = None
        # The rest of the changes up to `_reached`.
        self._events: deque[Event] = deque()
        self._reached = since

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()
        self._disconnect()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        while not self._closed.is_set() and (self._events or now() < self._end):
            if not self._events:
                self._receive()
            event = self._events.popleft() if self._events else None
            if not self._events:
                self.position = self._reached
            if event is not None:
                return event
        self._disconnect()
        raise StopIteration

    def close(self) -> None:
        """Ends the iteration, also in another thread that waits for a change."""
        self._closed.set()
        if stream := self._stream:
            stream.interrupt()

    def _receive(self) -> None:
        """Waits for the changes up to the next id, or until the stream ends."""
        if self._stream is None:
            target = with_query("/watch", {**self._keys, "since": self._reached})
            reply = self._transport.send("GET", target, timeout=self._end - now(), streams=True)
            self._stream = Stream(reply)
            return  # The watch may have been closed meanwhile.
        stream = self._stream
        silence_max = KEEPALIVE + self._transport.attempt_timeout
        try:
            events, reached = stream.read_batch(min(silence_max, self._end - now()))
        except (*NETWORK_ERRORS, EOFError):
            self._disconnect()
            if not self._closed.is_set() and now() < self._end:
                self._transport.nodes.leave(stream.node)
                self._closed.wait(PAUSE_MIN)  # Streams that end at once must not keep a core busy.
        except BaseException:
            self._disconnect()  # After Ctrl-C, the stream may lack a part of its batch.
            raise
        else:
            self._events.extend(events)
            self._reached = max(self._reached, reached)

    def _disconnect(self) -> None:
        if stream := self._stream:
            self._stream = None
            stream.close()


class Stream:
    """One response to `GET /watch`."""

    def __init__(self, reply: Reply) -> None:
        self.node = reply.node
        self._response = reply.response
        self._lines: deque[bytes] = deque()
        self._partial_line = b""
        # The events that were read, but that no id has covered yet.
        self._pending: list[Event] = []

    def read_batch(self, timeout: float) -> tuple[list[Event], int]:
        """Reads the next id, and returns the events up to that position, and the id.

        A watch can resume only at an id, so later events are held back. A large transaction has
        some that come before an id which does not cover them.
        """
        connection = self._response.connection
        if socket := getattr(connection, "sock", None):
            socket.settimeout(max(timeout, 0.001))
        while not (line := self._read_line()).startswith(b"id:"):
            if line.startswith(b"data:"):
                self._pending.append(Event(json.loads(line.removeprefix(b"data:"))))
        reached = int(line.removeprefix(b"id:"))
        count = bisect.bisect(self._pending, reached, key=lambda event: event.position)
        events = self._pending[:count]
        del self._pending[:count]
        return events, reached

    def interrupt(self) -> None:
        # urllib3 raises one of these if the response has ended already.
        with contextlib.suppress(OSError, RuntimeError, ValueError):
            self._response.shutdown()

    def close(self) -> None:
        self._response.close()
        self._response.release_conn()

    def _read_line(self) -> bytes:
        while not self._lines:
            received = self._response.read1(READ_LEN_MAX)
            if not received:
                raise EOFError
            *lines, self._partial_line = (self._partial_line + received).split(b"\n")
            self._lines.extend(lines)
        return self._lines.popleft()

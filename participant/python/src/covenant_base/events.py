"""Checks the bounds of events, as types.proto states them."""

from __future__ import annotations

import re
from collections.abc import Sequence

from covenant.v1.types_pb2 import Event

MAX_EVENTS = 64
MAX_EVENTS_BYTES = 16 * 1024
MAX_ATTRIBUTES = 16
RESERVED = "id source specversion type subject time data datacontenttype covenantparticipant"


def check(events: Sequence[Event]) -> None:
    """Raises `ValueError` with the event, the value and its bound."""
    if len(events) > MAX_EVENTS:
        raise ValueError(f"there are {len(events)} events; give at most {MAX_EVENTS}")
    if (size := sum(event.ByteSize() for event in events)) > MAX_EVENTS_BYTES:
        raise ValueError(f"the events have {size} bytes; give at most {MAX_EVENTS_BYTES}, and a link to anything larger")
    for number, event in enumerate(events, 1):
        at = f"event {number}:"
        _text(f"{at} the type", event.type, 1, 128)
        _text(f"{at} the subject", event.subject, 1, 256)
        _text(f"{at} the content type", event.content_type, 0, 128)
        if not event.content_type.isascii():
            raise ValueError(f"{at} the content type {event.content_type!r} is not ASCII")
        if event.content_type.lstrip().lower().startswith("application/cloudevents"):
            raise ValueError(f"{at} the content type is that of a whole CloudEvent; give the data without that envelope")
        if len(event.attributes) > MAX_ATTRIBUTES:
            raise ValueError(f"{at} it has {len(event.attributes)} attributes; give at most {MAX_ATTRIBUTES}")
        for name, value in event.attributes.items():
            if not re.fullmatch("[a-z0-9]{1,20}", name) or name in RESERVED.split():
                raise ValueError(f"{at} an attribute is named {name!r}; use 1 to 20 of a-z and 0-9, and none of: {RESERVED}")
            _text(f"{at} an attribute's value", value, 0, 256)


def _text(what: str, text: str, least: int, most: int) -> None:
    if not least <= len(text.encode()) <= most:
        raise ValueError(f"{what} has {len(text.encode())} bytes; give {least} to {most}")
    if found := re.search(r"[\x00-\x1f\x7f-\x9f]", text):
        raise ValueError(f"{what} holds the control character {found[0]!r}; remove it")

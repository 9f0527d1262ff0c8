"""Keeps messages within the coordinator's limits."""

MAX_FRAME_BYTES = 1 << 20
"""The longest frame of a session."""


def cut(text: str, bound: int) -> str:
    """Truncates a text to at most `bound` bytes, at a character boundary."""
    return text.encode(errors="replace")[:bound].decode(errors="ignore")

"""Computes the pause before a message or a call is repeated."""

import zlib

SLOWEST = 32
"""A number of failures at which the backoff has reached its cap."""


def pause_ms(about: bytes, failures: int, base_ms: int, cap_ms: int) -> int:
    """The pause after `failures` failures: doubled each time up to the cap, minus a jitter of up to a quarter."""
    full = min(base_ms << min(failures, SLOWEST), cap_ms)
    return full - zlib.crc32(about + failures.to_bytes(8, "big")) % (full // 4 + 1)

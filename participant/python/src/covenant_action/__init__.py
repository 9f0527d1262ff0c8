"""Serves the actions of sagas on SQLite, once for each key. docs/guides/actions.md is the manual."""

from covenant.v1.action_pb2 import Action

from ._barrier import MAX_RESULT_BYTES, Accepted, Answer, CannotComplete, Done, Impossible, Refused, TryAgain, complete
from ._service import Service

__all__ = [
    "MAX_RESULT_BYTES",
    "Accepted",
    "Action",
    "Answer",
    "CannotComplete",
    "Done",
    "Impossible",
    "Refused",
    "Service",
    "TryAgain",
    "complete",
]

"""Defines how a transaction can fail. Only `Aborted` says that nothing took effect and nothing will."""

from __future__ import annotations

from typing import TypeVar

E = TypeVar("E", bound=BaseException)
_RESULT = "_covenant_result"
_MAX_CAUSES = 16


class Error(Exception):
    """The base of this package's errors. `code` is stable, and `transaction_id` is empty if there is no transaction."""

    _effect = "nothing"

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code, self.message, self.transaction_id = code, message, ""

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"

    @property
    def reason(self) -> str:
        """Why the transaction failed, in the words that all of Covenant's libraries share. It is mostly the `code`."""
        return reason_of(self)

    @property
    def effect(self) -> str:
        """What took effect: "nothing", "unknown", "partial", or "earlier" if another transaction has used the key."""
        return effect_of(self)


class Aborted(Error):
    """Nothing of the transaction took effect, and nothing will. After a NO vote, `code` is the participant's own."""


class Conflict(Aborted):
    """The transaction was aborted by a deadlock, a lock timeout or a serialization failure. A new run may succeed."""


class Deadlock(Conflict):
    """The coordinator chose the transaction as a deadlock's victim. `message` names the transactions, databases and tables.

    `length` is the number of waits in the cycle, or 0 if it is not known. With 1, the transaction waited for itself.
    """

    length = 0


class Unknown(Error):
    """The transaction may have committed, or may still commit. Repeat it only with the same key."""

    _effect = "unknown"


class Heuristic(Error):
    """A branch of this run, or of an earlier one with its key, was decided manually or lost. An operator must look at it."""

    _effect = "partial"


class AlreadyDone(Error):
    """The key has taken effect before, in the transaction `transaction_id`. The block was not run."""

    _effect = "earlier"


class Misuse(Error):
    """The application did something that a transaction does not permit. `effect` says if a part has taken effect."""


class SetupError(Error):
    """A database, its pool or the coordinator is set up wrongly. Nothing took effect."""


def marked(error: E, reason: str, effect: str = "nothing") -> E:
    """Gives any error a reason and an effect, without changing its type or its code."""
    vars(error)[_RESULT] = reason, effect
    return error


def causes_of(error: BaseException) -> list[BaseException]:
    """The error, and those that it wraps, as Django and SQLAlchemy wrap the errors of drivers."""
    found = [error]
    while len(found) < _MAX_CAUSES and isinstance(
        cause := getattr(found[-1], "orig", None) or found[-1].__cause__, BaseException
    ):
        found.append(cause)
    return found


def _result_of(error: BaseException) -> tuple[str, str]:
    for cause in causes_of(error):
        if result := vars(cause).get(_RESULT):
            return result[0], result[1]
        if isinstance(cause, Error):
            return cause.code, cause._effect
    return "", "nothing"


def reason_of(error: BaseException) -> str:
    """`Error.reason` for whatever has left a transaction's block. It is empty for the application's own error."""
    return _result_of(error)[0]


def effect_of(error: BaseException) -> str:
    """`Error.effect` for whatever has left a transaction's block."""
    return _result_of(error)[1]

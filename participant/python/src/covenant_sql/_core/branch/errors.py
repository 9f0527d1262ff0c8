"""Makes the errors with which a branch fails, in the same words for every kind of database."""

from abc import ABC, abstractmethod

from ..._drivers import Driver
from ...errors import Aborted, Error, Misuse, SetupError, Unknown, marked
from .state import State


class BranchErrors(ABC):
    state: State
    name: str
    driver: Driver
    is_cut: bool

    @abstractmethod
    def explain(self, error: BaseException) -> Error | None:
        """What a driver's error from the application's own statement means for the transaction, if anything."""

    def refuse(self, what: str) -> Misuse:
        """The error for a call that would end the database transaction."""
        why = f"the application called {what} on {self.name}; remove that call, because the end of the block commits"
        return self.state.fail(Misuse("ENDED_BY_APPLICATION", why))

    def would_end(self, keyword: str) -> Misuse:
        why = f"{keyword} would end the transaction in {self.name} alone, and was not sent"
        return self.state.fail(Misuse("ENDED_BY_APPLICATION", f"{why}; remove it, because the end of the block commits"))

    def ended_by_application(self, other_cause: str = "") -> Misuse:
        """The error for a COMMIT or ROLLBACK of the application that has reached the server."""
        why = f"the application ran COMMIT or ROLLBACK in {self.name}{other_cause}"
        so = "so a part of its work may have taken effect there; remove that statement"
        return self.state.took_effect("ENDED_BY_APPLICATION", f"{why}, {so}")

    def database_error(self, said: str) -> Aborted:
        """The error for one of the library's statements that has failed for no known reason."""
        error = Aborted("DATABASE_ERROR", f"{self.name}: {said}")
        return marked(error, "DATABASE_UNREACHABLE") if self.driver.is_closed() else error

    def in_transaction_already(self) -> SetupError:
        """The error for a connection that cannot start a branch."""
        self.is_cut = True
        why = f"the connection to {self.name} came with an open transaction; commit after setting it up, and do not share it"
        return SetupError("IN_TRANSACTION", why)

    def not_allowed(self, said: object, grants: str) -> SetupError:
        """The error for a role that may not use the agent's tables."""
        why = f"the application's current role lacks a right in {self.name} ({said})"
        return SetupError("NOT_ALLOWED", f"{why}; with its name for app, run: {grants}")

    def wrong_database(self) -> SetupError:
        """The error for a database that lacks the agent's identity."""
        why = f"the connections for {self.name} lead to another database than its agent's; give both the same database"
        return SetupError("WRONG_DATABASE", why)

    def swallowed(self, cause: BaseException | None) -> Error:
        """The error for a failed statement whose exception the application has caught."""
        what = f"a statement in {self.name} failed{f' ({cause})' if cause else ''}, and the application went on"
        error = self.explain(cause) if cause else None
        error = error or Aborted("STATEMENT_FAILED", f"{what}; let the error end the block of a transaction or a child")
        error.__cause__ = cause
        return error

    def unconfirmed(self, why: object) -> Unknown:
        """The error for a commit in one phase that got no answer."""
        advice = f"without one, look for its changes in {self.name} once that session has ended there"
        advice = f"The coordinator cannot tell. Repeat the work only under the same key; {advice}"
        return Unknown("CONNECTION_LOST", f"{self.name} did not confirm the commit ({why}). {advice}")

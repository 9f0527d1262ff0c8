"""Gives a session in a block a new begin after its `commit()` or `rollback()`, although its transaction goes on.

Without Covenant its local settings would end there, and its listeners could choose another tenant for the next transaction.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy.engine import Connection, RootTransaction
from sqlalchemy.orm import Session, SessionTransaction

from ._connections import Router
from ._seats import BEGINNING

_SCHEMAS = "schema_translate_map"


class Begins:
    """The connections of one session whose next use counts as a begin."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._due: dict[Connection, Router] = {}

    def ended(self, keep: bool) -> None:
        """The application takes the session's transaction to have ended."""
        root = self._session.get_transaction()
        for connection, transaction, is_own, is_from_pool in set(root._connections.values()) if root else ():
            if isinstance(router := vars(connection)["_dbapi_connection"], Router):
                self._due[connection] = router
                if is_own and isinstance(transaction, RootTransaction):
                    router.seating.end(keep)
                if is_from_pool:
                    router.seating.check_in()

    def before_use(self, root: SessionTransaction, bind: Any, options: Any) -> Any:
        """Runs the listeners if that is due, and returns the options that it has not applied."""
        connection, transaction, is_own, is_from_pool = root._connections[bind]
        if not (router := self._due.pop(connection, None)):
            return options
        options = dict(options or {})
        # A listener may begin and commit on what it takes for a new connection.
        begun, connection._transaction = connection._transaction, None if is_from_pool else connection._transaction
        token, router.seating.is_beginning_again = BEGINNING.set(True), True
        try:
            if is_from_pool:
                router.seating.check_out()
                usual = {**connection.engine.get_execution_options(), **getattr(self._session, "execution_options", {})}
                if _SCHEMAS in connection.get_execution_options():
                    connection.execution_options(schema_translate_map=usual.get(_SCHEMAS))
                connection.dispatch.engine_connect(connection)
            connection._transaction = begun
            if _SCHEMAS in options:
                connection.execution_options(schema_translate_map=options.pop(_SCHEMAS))
            if is_own and type(transaction) is RootTransaction:
                connection.dispatch.begin(connection)
            self._session.dispatch.after_begin(self._session, root, connection)
        except BaseException:
            self._due[connection] = router
            raise
        finally:
            connection._transaction, router.seating.is_beginning_again = begun, False
            BEGINNING.reset(token)
        return options

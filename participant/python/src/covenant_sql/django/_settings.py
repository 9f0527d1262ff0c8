"""Makes the process's `Covenant` from Django's settings, and turns test mode on for Django's test databases."""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from typing import Any, cast

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import connections
from django.db.utils import load_backend

from .._core.branch.failures import code_of_connecting
from .._core.branch.recording import ACTIVE, Recorded
from .._versions import check
from ..errors import SetupError
from ..runner import Covenant
from ..transaction import Transaction
from ._leases import AliasSource
from ._transaction import slot_here

NAME = "COVENANT_NAME"
_FIRST = "covenant_first"
"""The key under which the settings of an alias keep the alias and its NAME, because a test runner changes that."""
_LIMITS = ("TIMEOUT", "LOCK_TIMEOUT")
_ARGUMENTS = ("CREDENTIALS", "CALL_TIMEOUT")
_OPTIONS = ("COORDINATOR", "KEYS_IN", *_ARGUMENTS, *_LIMITS)
_recorded = Recorded()


def check_drivers(wrapper: Any) -> None:
    """Refuses a driver that is too old. At its start Django makes only the default alias, so that checks the others too."""
    check(wrapper.Database.__name__)
    _check_configured_drivers()


@cache
def _check_configured_drivers() -> None:
    for given in list(connections.settings.values()):
        if given["ENGINE"].startswith(f"{__package__}."):
            # Django reports a missing driver itself, and the application may still install PyMySQL in its place.
            with suppress(ImproperlyConfigured):
                check(load_backend(given["ENGINE"]).DatabaseWrapper.Database.__name__)


def note_alias(alias: str, given: dict[str, Any]) -> None:
    """Comes before `name_of`. The settings may have been copied from another alias."""
    if given.get(_FIRST, [None])[0] != alias:
        given[_FIRST] = alias, given["NAME"]


def _is_test_database(given: dict[str, Any]) -> bool:
    return str(given["NAME"]).startswith(given.get("TEST", {}).get("NAME") or "test_")


def name_of(alias: str, given: dict[str, Any]) -> str:
    """The name of an alias's database at the coordinator. A name that was copied for another database does not count."""
    if name := given.get(NAME):
        first = next((one for one in list(connections.settings.values()) if one.get(NAME) == name), given)
        if first["NAME"] == given["NAME"]:
            return str(name)
    return str((given[_FIRST][1] if _FIRST in given and _is_test_database(given) else given["NAME"]) or alias)


def _aliases() -> list[Any]:
    return [wrapper for wrapper in connections.all() if hasattr(wrapper, "takes_part")]


@cache
def _configured() -> Covenant:
    given = getattr(settings, "COVENANT", {})
    if unknown := sorted(given.keys() - _OPTIONS):
        raise ImproperlyConfigured(f"COVENANT has no key {unknown[0]}; remove it. Its keys are {', '.join(_OPTIONS)}.")
    if "COORDINATOR" not in given:
        raise ImproperlyConfigured('Add the setting COVENANT = {"COORDINATOR": "http://HOST:PORT"}.')
    names = {wrapper.alias: wrapper.covenant_name for wrapper in _aliases()}
    if not names:
        raise ImproperlyConfigured("No alias takes part in Covenant. Give each the ENGINE of covenant_sql.django.")
    if (keys_in := given.get("KEYS_IN", "default" if "default" in names else next(iter(names)))) not in names:
        raise ImproperlyConfigured(f"KEYS_IN is {keys_in!r}; give one of the aliases {', '.join(names)}.")
    sources = {names[keys_in]: AliasSource(names[keys_in], keys_in)}
    for alias, name in names.items():
        sources.setdefault(name, AliasSource(name, alias))
    options = {key.lower(): given[key] for key in _ARGUMENTS if key in given}
    return Covenant(given["COORDINATOR"], sources, keys_in=names[keys_in], **options)


def _forget(setting: str, **_: object) -> None:
    if setting == "COVENANT":
        _configured.cache_clear()


setting_changed.connect(_forget)


class _Configured:
    """Stands for the `Covenant`, which cannot be made before the settings are complete."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return getattr(_configured(), name)


covenant = cast(Covenant, _Configured())
"""The `Covenant` whose databases are Django's aliases. Inside an `atomic` block, `covenant.current()` is its transaction."""


def transaction_for_block() -> Transaction:
    """The transaction of an outermost `atomic` block."""
    begin = _configured().transaction
    return begin(**{key.lower(): settings.COVENANT[key] for key in _LIMITS if key in settings.COVENANT})


def _is_testing() -> bool:
    if slot_here().is_in_test_case():
        return True
    if not hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data"):
        return False
    # People also set up the test environment in a shell, with their real databases.
    return any(_FIRST in one and _is_test_database(one) for one in list(connections.settings.values()))


def follow_test_runner() -> None:
    """Keeps test mode on for as long as a test runner has replaced the databases, which then have no agent."""
    is_testing = _is_testing()
    if is_testing and _recorded not in ACTIVE:
        ACTIVE.insert(0, _recorded)
    elif not is_testing and _recorded in ACTIVE:
        ACTIVE.remove(_recorded)


def report_no_connection(name: str, error: BaseException) -> None:
    """Tells the coordinator that a block could not begin. The error of the connection matters more than a wrong setting."""
    follow_test_runner()
    with suppress(ImproperlyConfigured, SetupError):
        _configured()._setup.failures.report(name, code_of_connecting(error))


def forget_test() -> None:
    """A test's rows are removed, and so its keys must be."""
    for kept in (_recorded.keys, _recorded.events, _recorded.operations):
        kept.clear()

"""Tells from a statement's text which settings it sets, and for how long. Their values come only from the server."""

from __future__ import annotations

import re
from collections.abc import Mapping
from enum import Enum
from functools import lru_cache
from typing import Any, NamedTuple

from .statements import first_word, statements_in, without_mysql_literals

NOT_COMPARED = "lock_timeout|statement_timeout|idle_in_transaction_session_timeout|application_name|client_encoding"
"""The library sets the first four, and the driver the last."""
VARIABLE = r"[a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+"
ANY = "*"
"""Stands for settings whose names are not known."""
_MAX_CACHED_CHARACTERS = 8192

_NO_SETTING = re.compile(rf"transaction\w*|constraints|characteristics|session|names|xml|seed|covenant\..*|{NOT_COMPARED}")
_ALIASES = {"schema": "search_path", "time": "timezone", "authorization": "role", "all": ANY}
_SET = re.compile(r"(?:re)?set (local |session )?([\w.]+)")
_SET_CONFIG = re.compile(r"\bset_config \( (?:'([\w.]+)' (?=[,:]))?")
_FLAG = re.compile(r"[,>] (true|'t'|'true'|false|'f'|'false') \)")
_ONLY_SET_CONFIG = re.compile(r"select (?:(?:pg_catalog\.)?set_config \((?:[^()]|\( \w+ \) s)*\)(?: as \w+)?(?: , |$))+")
_CALL = re.compile(
    r"\s*(?:CALL\s+|SELECT\s+(?:[\w*]+\s+FROM\s+)?)(?!pg_|current_|(?:count|min|max|sum|avg|coalesce|exists|now|nextval)\b)"
    r"(?:[\w\"`]+\.)?[\"`]?(\w+)[\"`]?\s*\(",
    re.IGNORECASE,
)
_SAVEPOINT = re.compile(r"\s*(?:SAVEPOINT|(ROLLBACK)\s+(?:\w+\s+)?TO(?:\s+SAVEPOINT)?)\s+([^\s;]+)", re.IGNORECASE)
_MYSQL_SET = re.compile(r"(?:^\s*set|,)\s+(?:session\s+|local\s+|@@session\.|@@local\.|@@)?(time_zone|sql_mode|@\w+)\s*:?=")
_MYSQL_ASSIGNMENT = re.compile(r"(?<![@\w])(@\w+)\s*:=|\binto\s+(@\w+(?:\s*,\s*@\w+)*)")
_NAMED = re.compile(rf"(?:(?:current_setting|set_config)\s*\(\s*'|\b(?:show|set\s+local)\s+)({VARIABLE})")
_USER_VARIABLE = re.compile(r"(?<![@\w])@\w{1,64}\b", re.ASCII)
_ABOUT_LAST_STATEMENT = re.compile(r"\b(?:row_count|found_rows|warning_count|error_count)\b")


class Work(Enum):
    """Whether a statement depends on the settings, and if so, on those from before or after its own."""

    NONE, BEFORE, AFTER = range(3)


class Scan(NamedTuple):
    """What a statement does."""

    work: Work = Work.AFTER
    sets: tuple[tuple[str, bool], ...] = ()
    """Each name, and whether the setting is local."""
    is_constant: bool = False
    """It only sets, and gives the same values each time."""
    function: str = ""
    """What it calls, in lower case. Only the catalog tells whether that sets anything."""
    savepoint: str = ""
    rolls_back: bool = False
    variables: tuple[str, ...] = ()
    """Those that it names."""


_WORK = Scan()


def scan(text: str, values: Any, is_mysql: bool) -> Scan:
    """Reads a statement. `values` may name the setting of a set_config, or say whether it is local."""
    found = (_known if len(text) <= _MAX_CACHED_CHARACTERS else _scan)(text, is_mysql)
    if not (found.sets and values and isinstance(values, Mapping | list | tuple) and "set_config" in text.lower()):
        return found
    given = list(values.values() if isinstance(values, Mapping) else values)
    flags, sets = {one for one in given if isinstance(one, bool)}, found.sets
    # A name comes first, or after the arguments of an earlier call.
    names = [str(one).lower() for one in given[:: 3 if flags else 2]]
    if [name for name, _ in sets] == [ANY] * len(names) and all(re.fullmatch(r"[\w.]+", name) for name in names):
        sets = tuple((name, one[1]) for name, one in zip(names, sets, strict=True) if not _NO_SETTING.fullmatch(name))
    return found._replace(sets=tuple((name, is_local and flags != {False}) for name, is_local in sets))


def _scan(text: str, is_mysql: bool) -> Scan:
    found = _scan_effect(text, lower := text.lower(), is_mysql)
    names = user_variables(lower) if is_mysql else _NAMED.findall(lower.replace('"', "")) if "." in text else ()
    return found._replace(variables=tuple(names)) if names else found


def user_variables(text: str) -> list[str]:
    """The variables that a text for MySQL names."""
    return _USER_VARIABLE.findall(without_mysql_literals(text)) if "@" in text else []


def _scan_effect(text: str, lower: str, is_mysql: bool) -> Scan:
    word = first_word(text)
    if found := _SAVEPOINT.match(text):
        return Scan(Work.NONE, savepoint="" if is_mysql else found[2].lower(), rolls_back=bool(found[1]))
    if is_mysql and (word in ("SET", "USE") or "@" in text):
        return _scan_mysql(word, without_mysql_literals(lower))
    if not is_mysql and word == "DO":
        return Scan(Work.BEFORE, function=lower)
    if not is_mysql and (word in ("SET", "RESET") or "set_config" in lower or ";" in text.rstrip("; \n")):
        found_sets = _scan_postgres(text)
        if found_sets.sets or found_sets.work is Work.NONE:
            return found_sets
    if found := _CALL.match(text):
        return Scan(Work.BEFORE, function=found[1].lower())
    return Scan(Work.NONE) if word in ("LOCK", "RELEASE") else _WORK


_known = lru_cache(512)(_scan)


def _scan_postgres(text: str) -> Scan:
    sets: list[tuple[str, bool]] = []
    work = Work.NONE
    for words in statements_in(text):
        statement = " ".join(words).lower().replace('"', "").replace(" . ", ".")
        if found := _SET.match(statement):
            sets.append((_ALIASES.get(found[2], found[2]), found[1] == "local "))
            continue
        if not _ONLY_SET_CONFIG.fullmatch(statement) and work is Work.NONE:
            work = Work.AFTER if sets else Work.BEFORE
        if words[0] not in ("CREATE", "ALTER", "PREPARE"):
            flags = {"t" in flag[:2] for flag in _FLAG.findall(statement)}
            sets += ((name or ANY, flags != {False}) for name in _SET_CONFIG.findall(statement))
    return Scan(work, tuple(one for one in sets if not _NO_SETTING.fullmatch(one[0])), work is Work.NONE)


def _scan_mysql(word: str, text: str) -> Scan:
    if word == "USE" or re.match(r"\s*set\s+role\b", text):
        return Scan(Work.NONE, (("database" if word == "USE" else "role", False),), is_constant=True)
    # A reading before such a statement would change its result.
    if _ABOUT_LAST_STATEMENT.search(text) or re.match(r"\s*set\s+statement\b", text):
        return _WORK
    if word == "SET":
        names = _MYSQL_SET.findall(text.replace(",", ", "))
        is_constant = not re.search(r"=[^,]*@|(?<!%)\(", text)
        return Scan(Work.NONE if is_constant else Work.BEFORE, tuple((name, False) for name in names), is_constant)
    names = re.findall(r"@\w+", str(_MYSQL_ASSIGNMENT.findall(text)))
    if not names and (found := _CALL.match(text)):
        return Scan(Work.BEFORE, function=found[1])
    return Scan(Work.BEFORE, tuple((name, False) for name in names))

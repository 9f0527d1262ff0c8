"""Tells from a statement's text which settings it sets, and for how long. Their values come only from the server."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

NOT_COMPARED = "lock_timeout|statement_timeout|idle_in_transaction_session_timeout|application_name|client_encoding"
"""The library sets the first four, and the driver the last."""
VARIABLE = r"[a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+"
_MAX_CACHED_CHARACTERS = 8192

_HIDDEN = re.compile(r"--[^\n]*|/\*.*?\*/|('[\w.]*')(?!')|e'(?:[^'\\]|\\.)*'|'[^']*'|(\$\w*\$).*?\2|\"", re.DOTALL)
_MYSQL_HIDDEN = re.compile(
    r"""(?:#|--\s)[^\n]*|/\*(?!m?!).*?\*/|('\w*')(?!')|'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`""", re.DOTALL
)
_SET = re.compile(r"\s*(?:(?:re)?set|(use))\s+(local\s+|session\s+)?([\w.]*)")
_SET_CONFIG = re.compile(r"\bset_config\s*\(\s*(?:'([\w.]+)'\s*[,:])?")
_ONLY_SET_CONFIG = re.compile(r"\s*select\s+(?:pg_catalog\.)?set_config\s*\((?!.*\b(?:select|from)\b)", re.DOTALL)
_IS_LASTING = re.compile(r"[,>]\s*'?f(?:alse)?'?\s*\)")
_ASSIGNED = re.compile(r"(?:^\s*set\s|,)\s*(?:session\s+|@@session\.|@@)?(time_zone|sql_mode|@\w+)\s*:?=")
_ASSIGNED_BY_QUERY = re.compile(r"@\w+(?=\s*:=)|\binto\s+@\w+(?:\s*,\s*@\w+)*")
_NOT_CONSTANT = re.compile(r"=[^,]*@|(?<!%)\(")
_CALL = re.compile(
    r"\s*(?:call\s+|select\s+(?:[\w*]+\s+from\s+)?)(?:\w+\.)?"
    r"(?!pg_|current_|(?:set_config|count|min|max|sum|avg|coalesce|exists|now|nextval)\b)(\w+)\s*\("
)
_SAVEPOINT = re.compile(r"\s*(savepoint|release|rollback)\b.*?(\w+)\s*$", re.DOTALL)
_NAMED = re.compile(rf"(?:(?:current_setting|set_config)\s*\(\s*'|\b(?:show|set(?:\s+local|\s+session)?)\s+)({VARIABLE})")
USER_VARIABLE = re.compile(r"(?<![@\w])@\w{1,64}\b", re.ASCII)
_NO_SETTING = re.compile(rf"transaction\w*|constraints|characteristics|session|names|xml|seed|covenant\..*|{NOT_COMPARED}")
_ALIASES = {"schema": "search_path", "time": "timezone", "authorization": "role"}
_ABOUT_LAST_STATEMENT = re.compile(r"^\s*set\s+statement\b|\b(?:row_count|found_rows|warning_count|error_count)\b")


class Scan(NamedTuple):
    """What a text does."""

    sets: Mapping[str, bool] = {}
    """Each name, and whether the setting is local. "all" stands for names that are not known."""
    works: bool = True
    """It does more than give settings constant values, so it depends on them."""
    sets_first: bool = False
    """No work precedes the statements that set."""
    function: str = ""
    """What it calls. Only the catalog tells whether that sets anything."""
    savepoints: tuple[tuple[str, str], ...] = ()
    """The first word and the name of each statement about one."""
    variables: tuple[str, ...] = ()


def scan(text: str, values: Any, is_mysql: bool) -> Scan:
    """Reads a text. `values` may name the setting of a set_config, or say whether it is local."""
    found = (_known if len(text) <= _MAX_CACHED_CHARACTERS else _scan)(text, is_mysql)
    if not (found.sets and isinstance(values, Mapping | list | tuple) and "set_config" in text.lower()):
        return found
    given, sets = list(values.values() if isinstance(values, Mapping) else values), dict(found.sets)
    flags = {one for one in given if isinstance(one, bool)}
    # A name comes first, or after the arguments of an earlier call.
    names = [str(one).lower() for one in given[:: 3 if flags else 2]]
    if sets.keys() == {"all"} and len(names) == text.lower().count("set_config"):
        sets = {name: sets["all"] for name in names if not _NO_SETTING.fullmatch(name)}
    variables = (*found.variables, *(name for name in sets if re.fullmatch(VARIABLE, name)))
    return found._replace(sets={name: is_local and flags != {False} for name, is_local in sets.items()}, variables=variables)


def _scan(text: str, is_mysql: bool) -> Scan:
    lower = text.lower()
    bare = (_MYSQL_HIDDEN if is_mysql else _HIDDEN).sub(lambda found: found[1] or " " * (len(found[0]) > 1), lower)
    sets: dict[str, bool] = {}
    savepoints, function, works, sets_first = [], "", False, True
    for statement in filter(str.strip, bare.split(";")):
        if found := _SAVEPOINT.match(statement):
            savepoints.append((found[1], found[2]))
        elif not statement.lstrip().startswith("lock"):
            count = len(sets)
            is_work = (_scan_mysql if is_mysql else _scan_postgres)(statement, sets)
            sets_first, works = sets_first and not (works and len(sets) > count), works or is_work
            function = (
                lower if re.match(r"\s*do\b", statement) else found[1] if (found := _CALL.match(statement)) else function
            )
    names = USER_VARIABLE.findall(bare) if is_mysql else _NAMED.findall(function if function is lower else bare)
    sets = {name: is_local for name, is_local in sets.items() if not _NO_SETTING.fullmatch(name)}
    return Scan(sets, works or not bare.strip(), sets_first, function, tuple(savepoints), tuple(names))


_known = lru_cache(512)(_scan)


def _scan_postgres(statement: str, sets: dict[str, bool]) -> bool:
    if found := _SET.match(statement):
        sets[_ALIASES.get(found[3], found[3])] = "local" in (found[2] or "")
    elif not re.match(r"\s*(?:create|alter|prepare)\b", statement):
        sets.update((name or "all", not _IS_LASTING.search(statement)) for name in _SET_CONFIG.findall(statement))
    return not (found or _ONLY_SET_CONFIG.match(statement))


def _scan_mysql(statement: str, sets: dict[str, bool]) -> bool:
    found = _SET.match(statement)
    if found and (found[1] or found[3] == "role"):
        sets["database" if found[1] else "role"] = False
    # A reading before such a statement would change its result.
    elif not _ABOUT_LAST_STATEMENT.search(statement):
        names = _ASSIGNED.findall(statement) if found else USER_VARIABLE.findall(str(_ASSIGNED_BY_QUERY.findall(statement)))
        sets.update(dict.fromkeys(names, False))
    return not found or bool(_NOT_CONSTANT.search(statement))

"""Reads and writes the settings by which an application may choose its tenant. docs/reference/frameworks.md lists them.

Every value comes from the server. A statement's text tells only when to ask, how long a change lasts, and the names of
variables, which PostgreSQL does not list.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from enum import IntEnum
from functools import lru_cache
from numbers import Number
from typing import Any

from .._drivers import Answer, as_text
from ..errors import Misuse
from .statements import first_word, without_mysql_literals

Settings = dict[str, str | None]
"""Values by name. None, or no entry, stands for the default. A variable has no entry only if its name was not known."""
Run = Callable[[str], Awaitable[Answer]]

MAX_VARIABLES = 256
CATALOG_S = 60.0
"""How long the names from the catalog are used before it is read again."""
_MAX_CACHED_CHARACTERS = 8192

_NOT_COMPARED = "lock_timeout|statement_timeout|idle_in_transaction_session_timeout|application_name|client_encoding"
"""Settings that readings leave out. The library sets the first four, and the driver the last."""
_SETS = re.compile(
    r"(?:^|;)(?:\s|/\*(?:[^*]|\*(?!/))*\*/|--[^\n]*\n)*(?:SET|RESET|USE)\b"
    rf"(?!\s+(?:(?:LOCAL|SESSION)\s+)?(?:TRANSACTION|CONSTRAINTS|CHARACTERISTICS|STATEMENT|{_NOT_COMPARED})\b)(\s+LOCAL\b)?",
    re.IGNORECASE,
)
_SET_CONFIG = re.compile(rf"\bset_config\s*\((?!\s*'(?:{_NOT_COMPARED})')", re.IGNORECASE)
_IS_LOCAL = re.compile(r"(?:,|=>)\s*(?:(true|'t'|'true')|false|'f'|'false')\s*\)", re.IGNORECASE)
_CALLS = re.compile(
    r"\bSELECT\s+(?:\*\s+FROM\s+)?(?!pg_|current_|(?:count|min|max|sum|avg|coalesce|exists|now|nextval)\b)[\w.\"]+\s*\(",
    re.IGNORECASE,
)
_ANY_CALL = re.compile(
    r"(?<![\w.\"`])(?<!INTO )(?!(?:pg_\w+|current_\w+|count|min|max|sum|avg|coalesce|exists|now|nextval|lower|upper|cast|"
    r"concat|values|in|any|all|and|or|not|on|as|from|join|where|select|using|over|filter|when|then|else|by|set|conflict|"
    r"varchar|numeric)\b)[\w.\"`]+\s*\(|^\s*(?:CALL|DO)\b|:=|\bINTO\s+@",
    re.IGNORECASE,
)
_ABOUT_LAST_STATEMENT = re.compile(r"\b(?:ROW_COUNT|FOUND_ROWS|warning_count|error_count)\b", re.IGNORECASE)
_DOTTED = r"[a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+"
_VARIABLE = re.compile(
    rf"\b(?:(?:SET|RESET|SHOW)\s+(?:(?:LOCAL|SESSION)\s+)?|(?:set_config|current_setting)\s*\(\s*')({_DOTTED})",
    re.IGNORECASE,
)
_TARGET = re.compile(r"\b(?:(?:RE)?SET\s+(?:(?:LOCAL|SESSION)\s+)?|set_config\s*\(\s*')([\w.]+)", re.IGNORECASE)
_NAME_IS_VALUE = re.compile(r"\b(?:set_config|current_setting)\s*\(\s*[%$]", re.IGNORECASE)
_USER_VARIABLE = re.compile(r"(?<![@\w])@\w{1,64}\b", re.ASCII)

_WITHOUT_HIDDEN = (
    "SELECT coalesce('WITH ' || string_agg(t || ' AS (SELECT (NULL::' || t || ').*)', ', '), '') "
    "FROM unnest('{pg_proc,pg_policy,pg_attrdef,pg_rewrite}'::text[]) t WHERE NOT has_table_privilege(t, 'SELECT')"
)
"""Gives a clause that puts an empty table in the place of each catalog that the role may not read."""
_POSTGRES_CATALOG = (
    f"SELECT DISTINCT (regexp_matches(text, '(?:current_setting|set_config) *[(][[:space:]]*''({_DOTTED})''', 'gi'))[1] "
    "FROM (SELECT prosrc FROM pg_proc WHERE oid >= 16384 "
    # pg_get_expr would wait for the lock of each table, so the constants are read from the stored trees.
    "UNION SELECT 'current_setting(''' || (SELECT string_agg(chr(code::int), '' ORDER BY at) "
    "FROM unnest(string_to_array(bytes, ' ')) WITH ORDINALITY u (code, at) WHERE at > 4 AND code::int BETWEEN 32 AND 126) "
    "|| '''' FROM (SELECT DISTINCT "
    "(regexp_matches(tree, ':funcid (?:2077|3294) [^[]*[[] ([-0-9 ]+) []]', 'g'))[1] "
    "FROM (SELECT concat(polqual, polwithcheck) FROM pg_policy UNION ALL SELECT adbin::text FROM pg_attrdef "
    "UNION ALL SELECT ev_action::text FROM pg_rewrite WHERE oid >= 16384 "
    "UNION ALL SELECT to_jsonb(p) ->> 'prosqlbody' FROM pg_proc p WHERE oid >= 16384 AND prosrc = '') t (tree)) b (bytes)"
    ") s (text)"
)
"""2077 and 3294 are the fixed ids of current_setting, and the ids of an application's own objects begin at 16384."""
_POSTGRES_SETTERS = (
    "SELECT DISTINCT lower(proname), prosrc ~* '[[:<:]]SET +LOCAL|, *true *[)]' AND prosrc !~* ', *false *[)]' FROM pg_proc "
    "WHERE oid >= 16384 AND prosrc ~* 'set_config|[[:<:]]SET +(LOCAL|SESSION|ROLE|SCHEMA|search_path|[a-z_]+[.])'"
)
"""The functions that change settings, and whether they do so locally."""
_POSTGRES_SETTINGS = (
    "SELECT name, setting, source FROM pg_settings WHERE source IN ('session', 'client') "
    f"AND name !~ '^(transaction_.*|trace_notify|client_min_messages|{_NOT_COMPARED})$|[.]' "
    "UNION ALL VALUES ('role', current_user::text, ''), ('database', current_database()::text, '') "
    "UNION ALL SELECT name, coalesce(current_setting(name, true), ''), '' FROM unnest('{%s}'::text[]) name"
)
_STRONGER_ROLE = (
    "CASE WHEN current_setting('is_superuser') = 'off' AND pg_has_role(session_user, current_user, 'USAGE') "
    "THEN set_config('role', %s, true) END"
)
"""Leaves the current role if that loses no right. A login inherits the rights of its roles, but not that of a superuser."""
_MYSQL_CATALOG = (
    "SELECT routine_definition FROM information_schema.routines WHERE routine_schema = DATABASE() "
    "UNION ALL SELECT action_statement FROM information_schema.triggers WHERE event_object_schema = DATABASE()"
)
_MYSQL_SETTINGS = {
    "database": "DATABASE()",
    "role": "NULLIF(/*M! CONCAT('`', REPLACE( */ CURRENT_ROLE() /*M! , '`', '``'), '`') */, 'NONE')",
    "time_zone": "NULLIF(@@session.time_zone, @@global.time_zone)",
    "sql_mode": "NULLIF(@@session.sql_mode, @@global.sql_mode)",
}


class Effect(IntEnum):
    """What a statement may do to the settings. `HIDDEN` is that of a function."""

    NONE, HIDDEN, LOCAL, LASTING = range(4)


def _scan(text: str, is_mysql: bool) -> tuple[Effect, frozenset[str], bool]:
    """The effect, the variables, and whether the statement's values may tell more."""
    if is_mysql:
        names = _USER_VARIABLE.findall(without_mysql_literals(text)) if "@" in text else []
        sets = _SETS.match(text) and not _ABOUT_LAST_STATEMENT.search(text)
        return Effect.LASTING if sets else Effect.NONE, frozenset(names), False
    word, has_function = first_word(text), "set_config" in (lower := text.lower()) or "current_setting" in lower
    is_command = ";" in text or word in ("SET", "RESET", "SHOW")
    are_local = _SETS.findall(text) if is_command else []
    if has_call := has_function and _SET_CONFIG.search(text):
        are_local += _IS_LOCAL.findall(text)
    effect = _effect_of(are_local)
    if not are_local and not (has_call or word in ("CALL", "DO") or (word == "SELECT" and _CALLS.search(text))):
        effect = Effect.NONE
    return effect, frozenset(_VARIABLE.findall(text.replace('"', "")) if is_command or has_function else ()), has_function


def _effect_of(are_local: Iterable[object]) -> Effect:
    found = {Effect.LOCAL if is_local else Effect.LASTING for is_local in are_local}
    return found.pop() if len(found) == 1 else Effect.HIDDEN


_known_scan = lru_cache(512)(_scan)
_known_calls = lru_cache(512)(_ANY_CALL.search)


def could_set(text: str) -> bool:
    """Whether a statement without an `Effect` runs code or assigns a variable, which only a reading could rule out."""
    return bool((_known_calls if len(text) <= _MAX_CACHED_CHARACTERS else _ANY_CALL.search)(text))


def is_variable(name: str) -> bool:
    """Whether the application has made up the name."""
    return "." in name or name.startswith("@")


def difference(old: Settings, new: Settings) -> Settings:
    """The settings that must be written to get from `old` to `new`. A variable that either one lacks is left out."""
    names = (name for name in {**old, **new} if not is_variable(name) or (name in old and name in new))
    return {name: new.get(name) for name in names if old.get(name) != new.get(name)}


def set_by(text: str, settings: Settings) -> Settings:
    """The values of the settings that a statement sets. Comparing readings would miss a local value that it made lasting."""
    names = map(str.lower, _TARGET.findall(text.replace('"', "")))
    return {name: settings.get(name) for name in names if name in settings or name == "search_path"}


def add_variables(old: Settings, new: Settings) -> None:
    """Adds to `old` the variables of `new` whose names were not known when `old` was read."""
    old.update({name: value for name, value in new.items() if is_variable(name) and name not in old})


def other_settings(database: str, why: object, way_out: str = "use one tenant in each transaction") -> Misuse:
    """The error for a statement that would run with the schema, the role or the variables of another."""
    what = f"a statement in {database} was not sent, because it cannot get the settings of its own connection ({why})"
    return Misuse("OTHER_SETTINGS", f"{what}; {way_out}")


class Server:
    """Knows the variables that an application uses in one database, and how to ask for them."""

    def __init__(self, is_mysql: bool) -> None:
        self.is_mysql = is_mysql
        self.variables: frozenset[str] = frozenset()
        self._catalog_at = -math.inf
        self.setters: dict[str, bool] = {}
        """The functions that change settings, and whether they do so locally. An empty name stands for hidden ones."""
        self.from_client: Settings = {}
        """What the driver sets when it connects."""
        self.has_seen_setter = False
        """A statement may have changed a setting on one of the pool's connections."""

    def _knows_catalog(self) -> bool:
        return time.monotonic() <= self._catalog_at + CATALOG_S

    def may_have_setters(self) -> bool:
        """Whether a function may change a setting."""
        return bool(self.setters) or not self._knows_catalog()

    def is_local(self, effect: Effect, text: str) -> bool:
        """Whether a statement's change ends with its transaction. If it names no known setter, all setters must be local."""
        if effect is not Effect.HIDDEN:
            return effect is Effect.LOCAL
        named = {self.setters[word] for word in re.findall(r"\w+", text.lower()) if word in self.setters}
        return (named or set(self.setters.values())) == {True}

    def must_not_ask(self, text: str) -> bool:
        """Whether a reading would change the result of the statement that follows it."""
        return self.is_mysql and bool(_ABOUT_LAST_STATEMENT.search(text))

    def _add(self, names: Iterable[str]) -> None:
        new = {name for name in map(str.lower, names) if not name.startswith(("covenant.", "@covenant_"))} - self.variables
        if new and len(self.variables) < MAX_VARIABLES:
            self.variables |= new

    def learn(self, text: str, values: Any = None) -> Effect:
        """Notes the variables that a statement names, and returns what it may do to the settings."""
        effect = self._effect(text, values)
        self.has_seen_setter = self.has_seen_setter or bool(effect) or could_set(text)
        return effect

    def _effect(self, text: str, values: Any) -> Effect:
        effect, names, has_function = (_known_scan if len(text) <= _MAX_CACHED_CHARACTERS else _scan)(text, self.is_mysql)
        if names:
            self._add(names)
        if has_function and isinstance(values, Mapping | list | tuple):
            given = list(values.values() if isinstance(values, Mapping) else values)
            if _NAME_IS_VALUE.search(text):
                # A name comes first, or after the two or three arguments of an earlier call.
                step = 3 if any(isinstance(one, bool) for one in given) else 2
                self._add(one for one in given[::step] if isinstance(one, str) and re.fullmatch(_DOTTED, one.lower()))
            if effect is Effect.HIDDEN:
                return _effect_of(one for one in given if isinstance(one, bool))
        if effect is Effect.HIDDEN and not (has_function or self.may_have_setters()):
            return Effect.NONE if first_word(text) in ("SELECT", "CALL") else effect
        return effect

    def is_complete(self, settings: Settings) -> bool:
        """Whether a reading has all variables that are known now."""
        return self.variables <= settings.keys()

    async def _read_catalog(self, run: Run) -> None:
        if self.is_mysql:
            self._add(name for row in (await run(_MYSQL_CATALOG)).rows for name in _scan(as_text(row[0]), True)[1])
        else:
            hidden = as_text((await run(_WITHOUT_HIDDEN)).rows[0][0])
            self._add(as_text(row[0]) for row in (await run(f"SELECT * FROM ({hidden} {_POSTGRES_CATALOG}) found")).rows)
            rows = [("", False)] if "pg_proc" in hidden else (await run(_POSTGRES_SETTERS)).rows
            self.setters = {as_text(name): bool(is_local) for name, is_local in rows}
        self._catalog_at = time.monotonic()

    async def read(self, run: Run) -> Settings:
        """The settings of a connection. In PostgreSQL this takes the snapshot of an open transaction."""
        if not self._knows_catalog():
            await self._read_catalog(run)
        names = sorted(self.variables)
        if not self.is_mysql:
            rows = [[as_text(one) for one in row] for row in (await run(_POSTGRES_SETTINGS % ",".join(names))).rows]
            self.from_client = {name: value for name, value, source in rows if source == "client"}
            return {name: value for name, value, _ in rows}
        columns = [*_MYSQL_SETTINGS.values(), *(f"{name}, HEX({name}), COLLATION({name})" for name in names)]
        row = iter((await run(f"SELECT {', '.join(columns)}")).rows[0])
        found: Settings = {name: as_text(value) for name in _MYSQL_SETTINGS if (value := next(row)) is not None}
        return found | {name: _mysql_literal(next(row), next(row), next(row)) for name in names}

    async def write(self, run: Run, settings: Settings, is_local: bool) -> None:
        """Writes settings. `is_local` counts only in PostgreSQL, which also refuses a change of `database`."""
        others = sorted(settings.keys() - {"role"})
        if self.is_mysql:
            # The role decides which schemas it may use.
            for name in (*settings.keys() & {"role"}, *others):
                await run(_mysql_assignment(name, settings[name]))
        elif settings:
            role = _postgres_literal("role", settings["role"]) if "role" in settings else "role"
            calls = [_STRONGER_ROLE % one for one in (role, "'none'") if others]
            calls += (f"set_config('{name}', {_postgres_literal(name, settings[name])}, {is_local})" for name in others)
            calls.append(f"set_config('role', {role}, {is_local or 'role' not in settings})")
            await run(f"SELECT {', '.join(calls)} FROM (SELECT current_setting('role') AS role OFFSET 0) before")


def _postgres_literal(name: str, value: str | None) -> str:
    if value == "":
        # The setting of an extension is empty until that is loaded, and must then get its default.
        return f"(SELECT '' WHERE NOT EXISTS (SELECT FROM pg_settings WHERE name = '{name}' AND vartype <> 'string'))"
    text = "NULL" if value is None else f"convert_from(decode('{value.encode().hex()}', 'hex'), 'UTF8')"
    return f"coalesce(nullif({text}, session_user::text), 'none')" if name == "role" else text


def _mysql_literal(value: object, digits: Any, collation: Any) -> str | None:
    if value is None or isinstance(value, Number):
        return None if value is None else str(value)
    return f"_{as_text(collation).partition('_')[0]} X'{as_text(digits)}' COLLATE `{as_text(collation)}`"


def _mysql_assignment(name: str, value: str | None) -> str:
    if name == "database":
        return f"USE `{(value or '').replace('`', '``')}`"
    if name == "role":
        return f"SET ROLE {value or 'NONE'}"
    if is_variable(name):
        return f"SET {name} = {value or 'NULL'}"
    return f"SET SESSION {name} = DEFAULT" if value is None else f"SET SESSION {name} = '{value}'"

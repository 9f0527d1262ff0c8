"""Reads and writes the settings by which an application may choose its tenant. docs/reference/frameworks.md lists them."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Awaitable, Callable, Iterable
from numbers import Number
from typing import Any

from ..._drivers import Answer, as_text
from ...errors import Misuse
from .scanning import NOT_COMPARED, USER_VARIABLE, VARIABLE, Scan, scan

Settings = dict[str, str | None]
"""Values by name. None, or no entry, stands for the default. A reading has an entry for each variable that was known."""
Run = Callable[[str], Awaitable[Answer]]

MAX_VARIABLES = 256
CATALOG_S = 60.0
"""How long the names from the catalog are used before it is read again."""

_SETS = "set_config|(^|[^a-z_])SET +(LOCAL|SESSION|ROLE|SCHEMA|search_path|[a-z_]+[.])"
_MYSQL_SETS = re.compile(r"\b(?:SET|INTO)\s+@|:=", re.IGNORECASE)
_WITHOUT_HIDDEN = (
    "SELECT coalesce('WITH ' || string_agg(t || ' AS (SELECT (NULL::' || t || ').*)', ', '), '') "
    "FROM unnest('{pg_proc,pg_policy,pg_attrdef,pg_rewrite}'::text[]) t WHERE NOT has_table_privilege(t, 'SELECT')"
)
"""Gives a clause that puts an empty table in the place of each catalog that the role may not read."""
_POSTGRES_CATALOG = (
    f"SELECT DISTINCT (regexp_matches(text, '(?:current_setting|set_config) *[(][[:space:]]*''({VARIABLE})''', 'gi'))[1] "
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
    "SELECT name, bool_and(is_lasting) FROM (WITH RECURSIVE setter (name, is_lasting) AS ("
    "SELECT lower(proname), prosrc !~* 'SET +LOCAL|, *(true|''t'') *[)]' "
    f"FROM pg_proc WHERE oid >= 16384 AND prosrc ~* '{_SETS}' "
    "AND pronamespace::regnamespace::text <> 'covenant_agent' UNION SELECT lower(proname), is_lasting FROM pg_proc, setter "
    "WHERE oid >= 16384 AND strpos(lower(prosrc), name || '(') > 0) TABLE setter) found GROUP BY 1"
)
"""The functions that change settings, or call one that does."""
_POSTGRES_SETTINGS = (
    "SELECT lower(name), setting, source FROM pg_settings WHERE source IN ('session', 'client') "
    f"AND name !~ '^(transaction_.*|trace_notify|client_min_messages|{NOT_COMPARED})$|[.]' "
    "UNION ALL SELECT 'role', current_user::text, '' WHERE current_user <> session_user "
    "UNION ALL VALUES ('login', session_user::text, 'client'), ('database', current_database()::text, 'client') "
    "UNION ALL SELECT name, current_setting(name, true), '' FROM unnest('{%s}'::text[]) name "
    "WHERE current_setting(name, true) <> ''"
)
_STRONGER_ROLE = (
    "CASE WHEN current_setting('is_superuser') = 'off' AND pg_has_role(session_user, current_user, 'USAGE') "
    "THEN set_config('role', %s, true) END"
)
"""Leaves the current role if that loses no right. A login inherits the rights of its roles, but not that of a superuser."""
_MYSQL_CATALOG = (
    "SELECT routine_name, routine_definition FROM information_schema.routines WHERE routine_schema = DATABASE() "
    "UNION ALL SELECT '', action_statement FROM information_schema.triggers WHERE event_object_schema = DATABASE()"
)
_MYSQL_SETTINGS = {
    "database": "DATABASE()",
    "role": "NULLIF(/*M! CONCAT('`', REPLACE( */ CURRENT_ROLE() /*M! , '`', '``'), '`') */, 'NONE')",
    "time_zone": "NULLIF(@@session.time_zone, @@global.time_zone)",
    "sql_mode": "NULLIF(@@session.sql_mode, @@global.sql_mode)",
}


def is_variable(name: str) -> bool:
    """Whether the application has made up the name."""
    return "." in name or name.startswith("@")


def difference(old: Settings, new: Settings) -> Settings:
    """The settings that must be written to get from `old` to `new`."""
    return {name: new.get(name) for name in old | new if old.get(name) != new.get(name)}


def shown(value: str | None) -> str:
    """A value for an error's message."""
    if found := re.fullmatch(r"_\w+ X'(\w*)' .*", value or ""):
        value = bytes.fromhex(found[1]).decode(errors="replace")
    return "the default" if value is None else f"'{value:.100}'"


def other_settings(
    database: str, why: object, cure: str = "use a transaction for each tenant, qualified names, or one connection"
) -> Misuse:
    """The error for work that would run with the schema, the role or the variables of another."""
    return Misuse("OTHER_SETTINGS", f"a transaction has one session in {database}, where {why}; {cure}")


class Server:
    """Knows the variables that an application uses in one database, and how to ask for them."""

    def __init__(self, is_mysql: bool, has_settings: bool = True, database: str | None = None) -> None:
        """`database` is the one that MySQL's connections select by default."""
        self.is_mysql, self.has_settings = is_mysql, has_settings
        self.variables: frozenset[str] = frozenset()
        self.has_seen_change = False
        self._catalog_at = -math.inf
        self._setters: dict[str, bool] = {}
        """The functions that change settings, and whether they do so lastingly. An empty name stands for hidden ones."""
        self._from_client: Settings = {"database": database}
        """What a connection has before anything is set."""

    def scan(self, text: str, values: Any = None) -> Scan:
        """Reads a statement, and notes the variables that it names, because PostgreSQL does not list them."""
        found = scan(text, values, self.is_mysql) if self.has_settings else Scan()
        self.has_seen_change = self.has_seen_change or bool(found.sets)
        if found.variables:
            self._add(found.variables)
        return found

    def _add(self, names: Iterable[str]) -> None:
        new = {name for name in map(str.lower, names) if not name.startswith(("covenant.", "@covenant_"))} - self.variables
        if new and len(self.variables) < MAX_VARIABLES:
            self.variables |= new

    def _knows_catalog(self) -> bool:
        return time.monotonic() <= self._catalog_at + CATALOG_S

    def may_set(self, function: str) -> bool:
        """As `is_setter`, but also if the catalog has not been read lately."""
        return self.is_setter(function) or not self._knows_catalog()

    def is_setter(self, function: str) -> bool:
        """Whether a function, or the text of a DO, may change a setting. It needs `read_catalog`."""
        is_named = not self._setters.keys().isdisjoint(["", *re.findall(r"\w+", function)])
        return is_named or bool(re.search(_SETS, function, re.IGNORECASE))

    def is_lasting(self, function: str) -> bool:
        """Whether what a function sets is known to outlast the transaction."""
        return self._setters.get(function, False)

    def chosen(self, settings: Settings) -> Settings:
        """The part of a reading that somebody has set."""
        return {name: value for name, value in settings.items() if value not in (None, self._from_client.get(name))}

    async def read_catalog(self, run: Run) -> None:
        """Learns the variables and the functions that set some, unless they are known."""
        if self._knows_catalog():
            return
        if self.is_mysql:
            rows = [(as_text(name).lower(), as_text(body or "")) for name, body in (await run(_MYSQL_CATALOG)).rows]
            self._add(name for _, body in rows for name in USER_VARIABLE.findall(body))
            self._setters = {name: True for name, body in rows if name and _MYSQL_SETS.search(body)}
        else:
            hidden = as_text((await run(_WITHOUT_HIDDEN)).rows[0][0])
            self._add(as_text(row[0]) for row in (await run(f"SELECT * FROM ({hidden} {_POSTGRES_CATALOG}) found")).rows)
            setters = [("", False)] if "pg_proc" in hidden else (await run(_POSTGRES_SETTERS)).rows
            self._setters = {as_text(name): bool(is_lasting) for name, is_lasting in setters}
        self._catalog_at = time.monotonic()

    async def read(self, run: Run) -> Settings:
        """The settings of a connection. In PostgreSQL this takes the snapshot of an open transaction."""
        await self.read_catalog(run)
        names = sorted(self.variables)
        if not self.is_mysql:
            rows = [[as_text(one) for one in row] for row in (await run(_POSTGRES_SETTINGS % ",".join(names))).rows]
            self._from_client = {name: value for name, value, source in rows if source == "client"}
            return dict.fromkeys(names) | {name: value for name, value, _ in rows}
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


def local_assignment(name: str, value: str | None) -> str:
    """A statement for PostgreSQL that gives a setting a local value."""
    if value is None:
        return f"SET LOCAL {name} TO DEFAULT"
    text = "".join(f"\\x{byte:02x}" if byte < 128 and not chr(byte).isalnum() else chr(byte) for byte in map(ord, value))
    # SET would take a list of schemas for one name.
    return f"SELECT set_config('{name}', E'{text}', true)" if name == "search_path" else f"SET LOCAL {name} = E'{text}'"


def _postgres_literal(name: str, value: str | None) -> str:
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

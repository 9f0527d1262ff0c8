"""Connects to a database that is given as a URL. No error has a part of the URL, because that may be of the password."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from ..._versions import check
from ...errors import SetupError

CONNECT_TIMEOUT_S = 5
"""How long a connection by URL may take."""
_QUOTES_SETTINGS = re.compile(
    r"[^'\s]@|percent-encoded|invalid (integer|port|dsn|URI|connection option)|missing \"=\"", re.IGNORECASE
)


def may_show_password(error: BaseException) -> bool:
    """Whether a driver's error quotes its settings, as it does when a password was taken for a host or a port."""
    return bool(_QUOTES_SETTINGS.search(str(error)))


def connector(name: str, url: str, for_asyncio: bool) -> Callable[[], Any]:
    scheme = url.partition("://")[0]
    try:
        if scheme in ("postgres", "postgresql"):
            return _postgres_connector(url, for_asyncio)
        if scheme in ("mysql", "mariadb"):
            return _mysql_connector(url)
    except ImportError as error:
        extra = "postgres" if scheme.startswith("postgres") else "mysql"
        way_out = f"install covenant-participant[{extra}]"
        raise SetupError("DRIVER_MISSING", f"the driver for {name} cannot be loaded ({error}); {way_out}") from None
    except ValueError:
        # Its message may quote the URL, so it must not become the context of the error below.
        pass
    forms = "postgres://USER@HOST:PORT/DB, or mysql://USER:PASSWORD@HOST:PORT/DB with no other option than ?socket=PATH"
    way_out = f"give {forms}, and percent-encode the password and any other @; or else give a function that connects"
    raise SetupError("BAD_SOURCE", f"the URL of {name} cannot be used; {way_out}")


def _first_installed(preferred: str, other: str) -> Any:
    try:
        return import_module(preferred)
    except ImportError:
        with suppress(ImportError):
            return import_module(other)
        raise


def _postgres_connector(url: str, for_asyncio: bool) -> Callable[[], Any]:
    driver = _first_installed("psycopg", "psycopg2")
    check(driver.__name__)
    is_psycopg2 = driver.__name__ == "psycopg2"
    parse = driver.extensions.parse_dsn if is_psycopg2 else driver.conninfo.conninfo_to_dict
    try:
        settings: dict[str, Any] = {"connect_timeout": CONNECT_TIMEOUT_S, **parse(url)}
    except driver.Error:
        raise ValueError from None
    # An @ or a / in the password moves the rest of it into these.
    place = url.partition("://")[2].partition("@")[2] if "@" in url.partition("://")[2].partition("/")[0] else url
    if "@" in place.partition("?")[0] or not re.fullmatch("[0-9,]*", str(settings.get("port", ""))):
        raise ValueError
    if is_psycopg2:
        return partial(driver.connect, **settings)
    # Named statements gain nothing on a connection for one transaction, and older poolers cannot follow them.
    return partial(
        (driver.AsyncConnection if for_asyncio else driver.Connection).connect, prepare_threshold=None, **settings
    )


def _mysql_connector(url: str) -> Callable[[], Any]:
    driver, parts = _first_installed("pymysql", "MySQLdb"), urlsplit(url)
    check(driver.__name__)
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    # An option for TLS must not be ignored silently.
    if options.keys() - {"socket"} or len(parts.path) < 2 or "@" in parts.path or parts.fragment:
        raise ValueError
    settings: dict[str, Any] = {
        "host": parts.hostname,
        "port": parts.port or 3306,
        "unix_socket": options.get("socket"),
        "user": unquote(parts.username or ""),
        "password": unquote(parts.password or ""),
        "database": unquote(parts.path[1:]),
    }
    if driver.__name__ == "pymysql":
        settings["password"] = settings["password"].encode()
    elif settings["unix_socket"]:
        settings["host"] = "localhost"
    elif parts.hostname in (None, "localhost"):
        # For this name mysqlclient would ignore the port, and use the default socket, which may be another server's.
        settings["host"] = "127.0.0.1"
    given = {name: value for name, value in settings.items() if value}
    return partial(driver.connect, charset="utf8mb4", connect_timeout=CONNECT_TIMEOUT_S, **given)

"""Lists the supported versions of drivers and frameworks, and refuses the others."""

from __future__ import annotations

import re
from functools import cache
from importlib.metadata import distributions
from typing import Any

from .errors import SetupError

OLDEST = {
    "psycopg": ("psycopg", "3.1"),
    "psycopg_pool": ("psycopg-pool", "3.1"),
    "psycopg2": ("psycopg2", "2.9"),
    "asyncpg": ("asyncpg", "0.28"),
    "pymysql": ("PyMySQL", "1.1"),
    "MySQLdb": ("mysqlclient", "2.2"),
    "aiomysql": ("aiomysql", "0.1.1"),
    "asyncmy": ("asyncmy", "0.3"),
    "sqlalchemy": ("SQLAlchemy", "2.0.22"),
    "django": ("Django", "5.2"),
    "fastapi": ("fastapi", "0.121"),
    "httpx": ("httpx", "0.23"),
}
"""For each module, the name of its package and the oldest version that works."""


@cache
def _installed(package: str) -> str:
    """It is empty in a bundled application without metadata. A module's own `__version__` may imitate another driver's."""
    return next((found.version for name in (package, f"{package}-binary") for found in distributions(name=name)), "")


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def is_between(package: str, first: str, end: str) -> bool:
    """Whether the installed version is at least `first`, and below `end`."""
    return _numbers(first) <= _numbers(_installed(package)) < _numbers(end)


def check(name: str) -> None:
    """Raises if the package of a module or class with this name is too old."""
    package, oldest = OLDEST.get(name.partition(".")[0], ("", ""))
    if package and (version := _installed(package)) and _numbers(version) < _numbers(oldest):
        raise SetupError("UNSUPPORTED_VERSION", f"{package} {version} is too old for Covenant; install {oldest} or later")


def needed(owner: Any, name: str) -> Any:
    """An attribute that the library hooks, and that another version of its package may lack."""
    if not hasattr(owner, name):
        module = (getattr(owner, "__module__", None) or owner.__name__).partition(".")[0]
        package = OLDEST.get(module, [module])[0]
        why = f"{package} {_installed(package)} lacks {name}, which Covenant needs"
        raise SetupError("UNSUPPORTED_VERSION", f"{why}; install another version of {package}, or a newer Covenant")
    return getattr(owner, name)

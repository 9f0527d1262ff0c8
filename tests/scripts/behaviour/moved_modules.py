"""A plugin of pytest that gives private modules the names which they had in a release.

Otherwise one import of such a name would leave out a whole file, although most of its tests use only the public API.
"""

import sys
from importlib import import_module

MOVED = {
    "_core": "branch directory formats mysql opening postgres scope sources state statements work",
    "_drivers": "asyncpg",
}

for package, names in MOVED.items():
    for name in names.split():
        module = sys.modules[f"covenant_sql._{name}"] = import_module(f"covenant_sql.{package}.{name}")
        setattr(sys.modules["covenant_sql"], f"_{name}", module)

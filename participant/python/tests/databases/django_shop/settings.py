"""With Django's own backends, `plain` leads to orders, `plain_stock` to stock, and `other` to one without an agent."""

import os
from typing import Any
from urllib.parse import urlsplit


def alias(engine: str, variable: str, **more: Any) -> dict[str, Any]:
    url = urlsplit(os.environ[variable])
    login = {"USER": url.username, "PASSWORD": url.password or "", "HOST": url.hostname, "PORT": url.port}
    return {"ENGINE": engine, "NAME": url.path[1:], **login, **more}


def test_database(variable: str) -> dict[str, Any]:
    return {"NAME": urlsplit(os.environ[variable]).path[1:], "DEPENDENCIES": []}


DATABASES = {
    "default": alias(
        "covenant_sql.django.postgresql",
        "ORDERS_URL",
        COVENANT_NAME="orders",
        ATOMIC_REQUESTS=True,
        OPTIONS={"pool": {"min_size": 1, "max_size": 3}} if os.getenv("WITH_POOL") else {},
        TEST=test_database("OTHER_ORDERS_URL"),
    ),
    "stock": alias(
        "covenant_sql.django.mysql",
        "STOCK_URL",
        COVENANT_NAME="stock",
        ATOMIC_REQUESTS=True,
        CONN_MAX_AGE=None,
        TEST=test_database("OTHER_STOCK_URL"),
    ),
    "plain": alias("django.db.backends.postgresql", "ORDERS_URL"),
    "plain_stock": alias("django.db.backends.mysql", "STOCK_URL"),
    "other": alias("django.db.backends.postgresql", "OTHER_ORDERS_URL"),
}
COVENANT = {"COORDINATOR": os.environ["COVENANT_ENDPOINT"]}
INSTALLED_APPS = [__package__]
MIDDLEWARE = ["covenant_sql.django.Middleware"]
ROOT_URLCONF = f"{__package__}.urls"
ALLOWED_HOSTS = ["*"]
SECRET_KEY = "for tests"

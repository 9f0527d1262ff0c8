"""Runs the examples with their own SQL, and the set-ups that the guides of the frameworks show."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from django.db import transaction
from django.test import override_settings
from scripted import eventually
from sqlalchemy.orm import Session

from .django_shop import setup  # noqa: F401
from .django_shop.models import create
from .orm import InOrders, InStock, place
from .shop import BOTH, COORDINATOR, items, prepared, sql
from .test_django import closed_connections  # noqa: F401
from .test_orm_escapes import engines_of

REPOSITORY = Path(__file__).parents[4]
EXAMPLES = REPOSITORY / "examples/python"


def test_the_examples_run() -> None:
    _, orders, stock = (EXAMPLES / "order.sql").read_text().split("\n\n")
    for database, script in zip(BOTH, (orders, stock), strict=True):
        for statement in [f"DROP TABLE IF EXISTS {database}", *script.split(";")[:-1]]:
            sql(database, statement)
    assert len((EXAMPLES / "order.py").read_text().splitlines()) <= 20
    ran = subprocess.run([sys.executable, EXAMPLES / "order.py"], capture_output=True, text=True, timeout=60)
    assert (ran.stdout, ran.stderr, ran.returncode) == ("placed order 1\n", "", 0)
    command: list[Any] = [sys.executable, EXAMPLES / "warehouse.py"]
    with subprocess.Popen(command, env={**os.environ, "PORT": "0"}, stdout=subprocess.PIPE, text=True) as service:
        try:
            assert service.stdout
            environment = {**os.environ, "WAREHOUSE_URL": service.stdout.readline().strip()}
            assert subprocess.check_output([sys.executable, EXAMPLES / "checkout.py"], env=environment) == b"placed\n"
        finally:
            service.kill()
    assert sql("orders", "SELECT count(*) FROM orders") + sql("stock", "SELECT n FROM stock") == [(2,), (8,)]


def test_the_trip_is_booked_whole_or_not_at_all() -> None:
    for database in BOTH:
        script = (EXAMPLES / f"trip-{database}.sql").read_text()
        for statement in ["DROP TABLE IF EXISTS tickets, seats, rooms", *script.split(";")[:-1]]:
            sql(database, statement)
    hotel: list[Any] = [sys.executable, EXAMPLES / "hotel.py"]
    trip: list[Any] = [sys.executable, EXAMPLES / "trip.py"]
    with subprocess.Popen(hotel, env={**os.environ, "PORT": "0"}, stdout=subprocess.PIPE, text=True) as service:
        try:
            assert service.stdout
            environment = {**os.environ, "HOTEL_URL": service.stdout.readline().strip()}
            first, second = (subprocess.run(trip, env=environment, capture_output=True, text=True) for _ in range(2))
        finally:
            service.kill()
    assert first.stdout.startswith("Red Air is sold out\nbooked Blue Air and a room"), first.stderr
    assert (second.stderr, second.returncode) == ("there is no flight, so no room was booked either\n", 1)
    eventually(lambda: not prepared())
    assert sql("orders", "SELECT airline FROM tickets") + sql("stock", "SELECT free FROM rooms") == [("Blue Air",), (4,)]


def run_first_block(guide: str, **names: Any) -> dict[str, Any]:
    code = re.findall(r"```python\n(.*?)```", (REPOSITORY / "docs/guides" / guide).read_text(), re.S)[0]
    exec(code.replace("http://127.0.0.1:7400", COORDINATOR), names)
    return names


def test_the_settings_of_the_guide_for_django_commit() -> None:
    settings = run_first_block("databases-django.md", DATABASES={"default": {}, "stock": {}})
    with override_settings(COVENANT=settings["COVENANT"]), transaction.atomic():
        create(1)
    assert items() == [[1], [1]]


def test_the_set_up_of_the_guide_for_sqlalchemy_commits() -> None:
    with engines_of() as engines:
        guide = run_first_block("databases-sqlalchemy.md", orders_engine=engines["orders"], stock_engine=engines["stock"])
        with (
            guide["covenant"].transaction(key="k"),
            Session(binds={InOrders: engines["orders"], InStock: engines["stock"]}) as session,
        ):
            place(session, 1)
            session.commit()
    assert items() == [[1], [1]]

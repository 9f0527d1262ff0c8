"""Runs Django in processes of its own: random transactions on each driver, and an application's tests."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import grpc
import pytest
from covenant.v1 import event_pb2, event_pb2_grpc
from scripted import TIMEOUT_S, Scripted

from .shop import COORDINATOR, SEED, by_url, engine_url, insert, items

PROJECT = "databases.django_shop"
RUNS = int(os.getenv("DJANGO_RUNS", "12"))
RUN_TIMEOUT_S = 180 + RUNS


def python(*arguments: str, **variables: str) -> str:
    environment = {**os.environ, "DJANGO_SETTINGS_MODULE": f"{PROJECT}.settings", **variables}
    command, tests = [sys.executable, "-B", *arguments], Path(__file__).parents[1]
    ran = subprocess.run(command, cwd=tests, env=environment, capture_output=True, text=True, timeout=RUN_TIMEOUT_S)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def published(subject: str) -> list[int]:
    """The events of a subject are delivered in order, so one more marks their end."""
    with by_url().transaction() as tx:
        tx.emit("Mixed", insert(tx, 0), subject=subject)
    with grpc.insecure_channel(COORDINATOR.removeprefix("http://")) as channel:
        request = event_pb2.SubscribeRequest(consumer=subject, filter=event_pb2.EventFilter(types=["Mixed"]))
        frames = event_pb2_grpc.EventServiceStub(channel).Subscribe(request, timeout=TIMEOUT_S)
        data = (int(one.event.data) for frame in frames for one in frame.events if one.event.subject == subject)
        return list(iter(data.__next__, 0))


@pytest.mark.parametrize("driver", ["psycopg", "pool", "psycopg2"])
def test_random_transactions_leave_everything_or_nothing(driver: str) -> None:
    subject = uuid4().hex
    # Django takes psycopg2 only if it cannot import psycopg.
    hide = "import sys; sys.modules['psycopg'] = None; " if driver == "psycopg2" else ""
    program = f"{hide}from {PROJECT} import setup, mixed; print(mixed.run({SEED}, {RUNS}, '{subject}'))"
    assert json.loads(python("-c", program, WITH_POOL="1" * (driver == "pool"))) == published(subject)


@pytest.mark.parametrize(
    "runner",
    [
        f"django test --keepdb --noinput {PROJECT}.in_runner",
        "pytest -q -p no:cacheprovider -o addopts= --noconftest --reuse-db databases/django_shop/in_runner.py",
    ],
)
def test_an_applications_tests_need_no_coordinator(runner: str, proxy: Scripted) -> None:
    python("-m", *runner.split(), COVENANT_ENDPOINT=proxy.url)
    assert not proxy.requests


def test_the_test_environment_alone_does_not_turn_on_the_test_mode(proxy: Scripted) -> None:
    program = (
        f"from {PROJECT} import setup, models; from django.db import transaction; from django.test import utils; "
        "utils.setup_test_environment(); transaction.atomic(models.create)(1)"
    )
    python("-c", program, COVENANT_ENDPOINT=proxy.url)
    assert proxy.requests["Execute"]


def test_a_program_may_import_django_without_settings() -> None:
    program = f"""
import django.db, sqlalchemy, covenant_sql
engine = sqlalchemy.create_engine({engine_url("orders")!r})
with covenant_sql.Covenant("http://127.0.0.1:1", dict(orders=engine)).transaction() as tx:
    tx.connection("orders").execute("INSERT INTO item (id) VALUES (1)")
"""
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    subprocess.run([sys.executable, "-c", program], env=environment, check=True, timeout=60)
    assert items() == [[1], []]

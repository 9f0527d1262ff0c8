"""The ORM agrees with the databases although it has a query cache. That patches Django, so these run apart."""

from contextlib import suppress

import grpc
import httpx
import pytest
from django.core.wsgi import get_wsgi_application
from django.db import connections, transaction
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from scripted import fail

from covenant_sql import Misuse, Unknown, outside
from covenant_sql.django import covenant
from covenant_sql.httpx import Transport

from .django_shop import setup  # noqa: F401
from .django_shop.models import ALIASES, Item, create, found
from .orm import Cancelled
from .shop import items
from .test_django import NOTHING, InOwnThread, closed_connections, in_thread  # noqa: F401

BLOCKS = [transaction.atomic, lambda: transaction.atomic("stock"), lambda: covenant.transaction()]


@pytest.fixture(autouse=True)
def cache_at_work(tables):
    for alias in ALIASES:
        Item.objects.using(alias).create(id=99).delete()
    assert found() == NOTHING
    with CaptureQueriesContext(connections["stock"]) as sent:
        found()
    assert not sent
    yield
    assert found() == items()
    # A level that was left behind would keep this from other threads.
    for alias in ALIASES:
        found_by_others()
        create(99, (alias,))
        assert found_by_others() == items()


def child():
    return covenant.current().nested()


def found_by_others():
    seen = []
    with outside():
        assert not in_thread(lambda: seen.extend(found()))
    return seen


@pytest.mark.parametrize("begin", BLOCKS)
@pytest.mark.parametrize("commits", [False, True])
def test_others_see_only_what_has_committed(begin, commits):
    after = []
    with suppress(Cancelled), begin():
        create(1)
        transaction.on_commit(lambda: after.append(found()))
        assert (found(), found_by_others()) == ([[1], [1]], NOTHING)
        if not commits:
            raise Cancelled
    assert (found_by_others(), after) == ([[1] * commits] * 2, [[[1], [1]]] * commits)


@pytest.mark.parametrize("begin", BLOCKS)
@pytest.mark.parametrize("inner", [*BLOCKS[:2], child])
def test_an_inner_block_takes_its_reads_with_it(begin, inner):
    with begin():
        create(1)
        with suppress(Cancelled), inner():
            create(2)
            assert found() == [[1, 2], [1, 2]]
            raise Cancelled
        assert found() == [[1], [1]]


def test_work_outside_is_not_in_the_transaction():
    with suppress(Cancelled), transaction.atomic():
        create(1)
        found()
        with outside():
            assert found() == NOTHING
            create(2)
        raise Cancelled


def test_an_unknown_outcome_invalidates(proxy):
    def answer_is_lost(request, context):
        proxy.forward("Execute")(request, context)
        return fail(grpc.StatusCode.UNIMPLEMENTED)(request, context)

    proxy.play("Execute", answer_is_lost)
    with override_settings(COVENANT={"COORDINATOR": proxy.url}), pytest.raises(Unknown), transaction.atomic():
        create(1)
    assert found_by_others() == [[1], [1]]


def test_a_refusal_leaves_no_level_behind():
    with pytest.raises(Misuse), transaction.atomic(), transaction.atomic("stock"), transaction.atomic():
        create(1)
        connections["default"].cursor().execute("COMMIT")


def test_a_called_service_may_not_change_a_cached_table(caplog):
    with httpx.Client(transport=Transport(InOwnThread(get_wsgi_application()))) as client, transaction.atomic():
        assert client.get("http://shop/place/1").text == "covenant: NO_OUTCOME\n"
    assert "leave that table out of the cache" in caplog.text

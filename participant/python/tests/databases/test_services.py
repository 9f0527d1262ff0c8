"""A transaction crosses services, and only work whose receipt came back is committed."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import Any
from wsgiref.simple_server import make_server

import httpx
import pytest
from scripted import Scripted, eventually

from covenant_sql import CONTEXT_HEADER, RECEIPT_HEADER, Aborted, AsyncCovenant, Covenant, Misuse, asgi, wsgi
from covenant_sql.httpx import AsyncTransport, Transport

from .shop import COORDINATOR, ORDERS, STOCK, by_url, insert, items, prepared


class Warehouse:
    """Inserts a new item into stock at each request. The path says what it does then."""

    def __init__(self) -> None:
        self.covenant, self._items = Covenant(COORDINATOR, {"stock": STOCK}), itertools.count(1)
        self.url = ""

    def handle(self, path: str) -> int:
        if not (tx := self.covenant.current()):
            return 202
        item = insert(tx, next(self._items), ("stock",))
        if path == "/swallow":
            with suppress(Exception):
                tx.connection("stock").execute("UPDATE item SET n = NULL WHERE id = %s", [item])
        if path == "/large":
            tx.emit("Large", bytes(5000))
        if path == "/raise":
            raise ZeroDivisionError
        return {"/refuse": 422, "/redirect": 307}.get(path, 200)

    def wsgi(self, request: dict[str, Any], respond: Any) -> Iterator[bytes]:
        respond(f"{self.handle(request['PATH_INFO'])} Status", [("content-length", "2"), ("location", "/ok")])
        yield b"o"
        if request["PATH_INFO"] == "/late":
            self.handle("/ok")
        yield b"k"

    async def asgi(self, scope: Any, _: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": await asyncio.to_thread(self.handle, scope["path"])})
        await send({"type": "http.response.body", "body": b"ok"})


@pytest.fixture
def warehouse() -> Iterator[Warehouse]:
    warehouse = Warehouse()
    with make_server("127.0.0.1", 0, wsgi.Middleware(warehouse.wsgi, warehouse.covenant)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        warehouse.url = f"http://127.0.0.1:{server.server_port}"
        yield warehouse
        server.shutdown()


def client_of(warehouse: Warehouse, disturb: Callable[[httpx.Response], object] = id, **options: bool) -> httpx.Client:
    class Network(httpx.HTTPTransport):
        def handle_request(self, request: httpx.Request) -> httpx.Response:
            disturb(response := super().handle_request(request))
            return response

    return httpx.Client(base_url=warehouse.url, transport=Transport(Network(verify=False), **options), follow_redirects=True)


def test_failed_calls_are_dropped_and_the_transaction_goes_on(warehouse: Warehouse) -> None:
    client = client_of(warehouse, allow_outside=True)
    assert client.post("/ok").status_code == 202
    assert client.post("/ok", headers={CONTEXT_HEADER: "1 x"}).status_code == 400
    with by_url().transaction() as tx:
        insert(tx, 1, ("orders",))
        assert client.post("/ok").text == "ok"
        for path, status in (("/refuse", 422), ("/raise", 500), ("/swallow", 500), ("/large", 500)):
            response = client.post(path)
            assert (response.status_code, RECEIPT_HEADER in response.headers, prepared()) == (status, False, 1)
        with pytest.raises(httpx.TooManyRedirects):
            client.post("/redirect")
        # The handler uses the transaction after its first byte, so its body breaks off.
        with pytest.raises(httpx.RemoteProtocolError):
            client.post("/late")
        eventually(lambda: prepared() == 1)
        client.post("/ok")
    assert items() == [[1], [1, 9]]


def test_a_response_that_is_read_in_part_fails_the_transaction(warehouse: Warehouse) -> None:
    async def read_a_part() -> None:
        transport = AsyncTransport(httpx.AsyncHTTPTransport(verify=False))
        async with (
            AsyncCovenant(COORDINATOR, {"orders": ORDERS}).transaction(),
            httpx.AsyncClient(transport=transport) as client,
            client.stream("POST", f"{warehouse.url}/ok") as response,
        ):
            await anext(response.aiter_raw())

    with pytest.raises(Aborted, match="RESPONSE_UNREAD"), by_url().transaction() as tx:
        insert(tx, 1, ("orders",))
        with client_of(warehouse).stream("POST", "/ok") as response:
            next(response.iter_raw())
    with pytest.raises(Aborted, match="RESPONSE_UNREAD"):
        asyncio.run(read_a_part())
    eventually(lambda: not prepared())
    assert items() == [[], []]


def test_a_second_middleware_fails_the_call_instead_of_replacing_its_receipt(warehouse: Warehouse) -> None:
    def idle(_: dict[str, Any], respond: Any) -> list[bytes]:
        respond("200 OK", [])
        return []

    async def idle_asgi(_scope: Any, _receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body"})

    async def post_asgi(headers: dict[str, str]) -> httpx.Response:
        app = asgi.Middleware(asgi.Middleware(idle_asgi, warehouse.covenant), warehouse.covenant)
        return await httpx.AsyncClient(transport=httpx.ASGITransport(app)).post("http://service/", headers=headers)

    twice = httpx.WSGITransport(wsgi.Middleware(wsgi.Middleware(idle, warehouse.covenant), warehouse.covenant))
    with by_url().transaction() as tx:
        insert(tx, 1, ("orders",))
        call = tx.call()
        headers = {CONTEXT_HEADER: call.context}
        responses = [httpx.Client(transport=twice).post("http://service/", headers=headers), asyncio.run(post_asgi(headers))]
        call.drop()
    for response in responses:
        assert (response.status_code, response.text) == (500, "covenant: JOINED_TWICE\n")
        assert RECEIPT_HEADER not in response.headers


def test_a_thread_needs_the_context_or_a_bound_transport(warehouse: Warehouse) -> None:
    transport = Transport(httpx.HTTPTransport(verify=False))
    with by_url().transaction() as tx, ThreadPoolExecutor(2) as threads:
        with pytest.raises(Misuse, match="NO_TRANSACTION"):
            list(threads.map(client_of(warehouse).post, ["/ok"]))
        with httpx.Client(base_url=warehouse.url, transport=transport.bound_to(tx)) as client:
            assert threads.submit(client.post, "/ok").result().status_code == 200
        assert threads.submit(copy_context().run, client_of(warehouse).post, "/ok").result().status_code == 200
        assert items() == [[], []]
    assert items() == [[], [1, 2]]
    with pytest.raises(Misuse, match="ENDED"):
        httpx.Client(transport=transport.bound_to(tx)).post(warehouse.url)
    unbound = httpx.AsyncClient(transport=AsyncTransport(httpx.ASGITransport(warehouse.asgi)))
    with pytest.raises(Misuse, match="NO_TRANSACTION"):
        asyncio.run(unbound.post(warehouse.url))


def test_a_service_that_only_reads_and_emits_prepares_a_branch() -> None:
    with by_url().transaction() as caller:
        call = caller.call()
        with by_url().join(call.context) as tx:
            tx.connection("orders").execute("SELECT 1")
            tx.emit("Looked")
        assert prepared() == 1
        call.accept(tx.receipt)
        # One without a branch leaves that to its caller.
        call = caller.call()
        with by_url().join(call.context) as tx:
            tx.emit("Called")
        call.accept(tx.receipt)


def test_a_call_whose_response_was_lost_takes_effect_once(warehouse: Warehouse) -> None:
    def lose(response: httpx.Response) -> None:
        response.close()
        raise httpx.ReadError("lost")

    with by_url().transaction(timeout=8):
        with pytest.raises(httpx.ReadError):
            client_of(warehouse, lose).post("/ok")
        client_of(warehouse).post("/ok")
    eventually(lambda: not prepared())
    assert items() == [[], [2]]


def test_a_rollback_of_the_root_ends_the_branch_of_a_lost_receipt(proxy: Scripted) -> None:
    service = by_url(proxy.url)
    with pytest.raises(ZeroDivisionError), by_url(proxy.url).transaction(timeout=60) as root:
        call = root.call()
        with pytest.raises(KeyError), service.join(call.context) as failing:
            failing.call().drop()
            raise KeyError
        with service.join(call.context) as tx:
            insert(tx, 1)
        call.drop()
        assert (prepared(), proxy.requests["AbandonTransaction"]) == (2, [])
        raise ZeroDivisionError
    eventually(lambda: not prepared())
    assert items() == [[], []]


def test_a_dropped_header_or_a_failed_caller_undoes_everything(warehouse: Warehouse) -> None:
    with pytest.raises(Aborted, match="RECEIPT_MISSING"), by_url().transaction(timeout=8) as tx, suppress(Aborted):
        insert(tx, 1, ("orders",))
        client_of(warehouse, lambda response: response.headers.pop(RECEIPT_HEADER)).post("/ok")
    with pytest.raises(Aborted, match="RESPONSE_UNREAD"), by_url().transaction(timeout=60):
        with client_of(warehouse).stream("POST", "/ok") as response:
            pass
        assert response.is_success
    with pytest.raises(ZeroDivisionError), by_url().transaction(timeout=60):
        client_of(warehouse).post("/ok")
        raise ZeroDivisionError
    eventually(lambda: not prepared())
    assert items() == [[], []]


def test_asgi_services_pass_their_own_receipts_on(warehouse: Warehouse) -> None:
    def client_for(app: Any) -> httpx.AsyncClient:
        transport = AsyncTransport(httpx.ASGITransport(app), allow_outside=True)
        return httpx.AsyncClient(base_url="http://service", transport=transport)

    shop, gateway = (AsyncCovenant(COORDINATOR, {"orders": ORDERS}) for _ in range(2))
    blocking = client_for(asgi.Middleware(warehouse.asgi, warehouse.covenant))

    async def handler(scope: Any, _: Any, send: Any) -> None:
        tx = shop.current()
        assert tx
        orders = await tx.connection("orders")
        await orders.execute("INSERT INTO item (id) VALUES (1)")
        assert (await blocking.post("/swallow")).text == "covenant: STATEMENT_FAILED\n"
        await blocking.post("/ok")
        await send({"type": "http.response.start", "status": 200 if scope["path"] == "/ok" else 404})
        with pytest.raises(Misuse, match="ENDED"):
            await orders.execute("SELECT 1")
        await send({"type": "http.response.body"})

    async def main() -> None:
        assert (await blocking.post("/ok")).status_code == 202
        async with gateway.transaction(timeout=60), client_for(asgi.Middleware(handler, shop)) as client:
            await client.post("/missing")
            await asyncio.to_thread(eventually, lambda: not prepared())
            await client.post("/ok")
            assert prepared() == 2

    asyncio.run(main())
    assert items() == [[1], [4]]

"""A service that books a room inside its caller's transaction. trip.py calls it, and trip-stock.sql has its table."""

from collections.abc import Callable
from os import getenv
from wsgiref.simple_server import make_server

from covenant_sql import Covenant
from covenant_sql.wsgi import Middleware

covenant = Covenant(
    getenv("COVENANT_ENDPOINT", "http://127.0.0.1:7400"),
    databases={"stock": getenv("STOCK_URL", "mysql://shop:shop@127.0.0.1/stock")},
)


def book(request: dict[str, str], respond: Callable[..., object]) -> list[bytes]:
    tx = covenant.current()
    booked = tx and tx.connection("stock").execute("UPDATE rooms SET free = free - 1 WHERE free > 0").rowcount
    respond("204 No Content" if booked else "422 No Room", [])
    return []


server = make_server("127.0.0.1", int(getenv("PORT", "8002")), Middleware(book, covenant))
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()

"""A service that takes the stock inside its caller's transaction. checkout.py calls it."""

from collections.abc import Callable
from os import getenv
from wsgiref.simple_server import make_server

from covenant_sql import Covenant
from covenant_sql.wsgi import Middleware

covenant = Covenant(
    getenv("COVENANT_ENDPOINT", "http://127.0.0.1:7400"),
    databases={"stock": getenv("STOCK_URL", "mysql://shop:shop@127.0.0.1/stock")},
)


def take(request: dict[str, str], respond: Callable[..., object]) -> list[bytes]:
    tx = covenant.current()  # None if the request is not part of a transaction
    item = request["PATH_INFO"].removeprefix("/take/")
    taken = tx and tx.connection("stock").execute("UPDATE stock SET n = n - 1 WHERE item = %s AND n > 0", [item]).rowcount
    respond("204 No Content" if taken else "422 Not Taken", [])  # only a success is committed
    return []


server = make_server("127.0.0.1", int(getenv("PORT", "8001")), Middleware(take, covenant))
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()

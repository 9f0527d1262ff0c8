"""Imitates the parts of Stripe, PayPal, Adyen and Shippo that the definitions beside this file use.

    python3 mock.py PORT [COORDINATOR_URL...]

It was written from their public documentation, and keeps everything in memory. A card or an order whose name has "declined"
is refused, one with "expired" cannot be captured, and the rate "none" gets no label. Adyen's webhooks go through
adyen_webhooks.py to the coordinator.

GET /books shows what has happened, and the statuses that each request can give. POST /plans changes an order's course:

    {"order-1": {"statuses": {"capture": ["processing", "canceled"], "ship": ["503"]},
                 "before": {"cancel": ["capture-half"]}, "now": ["refund"]}}

The response has the first status, and later GET requests show the others. A number is an HTTP error without an effect.
`before` and `now` change the payment from outside, as a person in the provider's dashboard would.
"""

import base64
import itertools
import json
import re
import sys
import threading
import time
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, unquote

import adyen_webhooks
from mocks import adyen, paypal, shippo, stripe
from mocks.books import Answer, HttpError, Json, order_named, orders

SECRET = Path(__file__).with_name("secret").read_text().strip()
TOKEN_LIFETIME_S = 5
PROVIDERS = {"stripe": stripe, "paypal": paypal, "adyen": adyen, "shippo": shippo}
# The header of each provider's idempotency key, and the key's greatest length. Shippo has none.
KEYS = {"stripe": ("Idempotency-Key", 255), "paypal": ("PayPal-Request-Id", 108), "adyen": ("Idempotency-Key", 64)}
HEADERS = {
    "stripe": ("Stripe-Version", stripe.VERSION),
    "paypal": ("Prefer", "return=representation"),
    "shippo": ("Shippo-API-Version", shippo.VERSION),
}

lock = threading.Lock()
stored: dict[str, Answer] = {}
tokens: dict[str, float] = {}


def books() -> Json:
    return {
        "books": {name: order.events for name, order in orders.items()},
        "orders": {name: {"held": one.held, "paid": one.paid, "alerts": one.alerts} for name, one in orders.items()},
        "statuses": {name: provider.STATUSES for name, provider in PROVIDERS.items()},
    }


def plan(plans: Json) -> None:
    for name, given in plans.items():
        order = order_named(name)
        order.statuses |= given.get("statuses", {})
        order.before |= given.get("before", {})
        order.change(given.get("now", []))


def deliver_webhooks(coordinators: list[str]) -> None:
    """Sends each webhook until it is taken."""
    for coordinator in itertools.cycle(coordinators):
        due, order, item = adyen.webhooks.get()
        time.sleep(max(due - time.monotonic(), 0))
        try:
            adyen_webhooks.handle(item, coordinator, order.alerts.append)
        except (OSError, HTTPException, adyen_webhooks.TooEarlyError):
            adyen.send(order, item)


class Handler(BaseHTTPRequestHandler):
    """Checks the credentials, the version and the key as each provider does."""

    def serve(self) -> None:
        path, _, query = self.path.partition("?")
        text = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode() or query
        body: Json = json.loads(text) if text.startswith("{") else dict(parse_qsl(text))
        with lock:
            status, answer = self.answer([unquote(one) for one in re.findall("[^/]+", path)], body)
            data = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST = serve

    def answer(self, whole_path: list[str], body: Json) -> Answer:
        (name, *path), login = whole_path or [""], self.headers.get("Authorization", "")
        if name == "plans":
            plan(body)
        if name not in PROVIDERS:
            return (200, books()) if name in ("books", "plans") else (404, {"error": "see GET /books"})
        if path[-1:] == ["token"] and login == f"Basic {base64.b64encode(f'shop:{SECRET}'.encode()).decode()}":
            tokens[f"Bearer access-{len(tokens)}"] = time.monotonic() + TOKEN_LIFETIME_S
            return 200, {"access_token": f"access-{len(tokens) - 1}", "expires_in": TOKEN_LIFETIME_S}
        is_known = {
            "stripe": login == f"Bearer {SECRET}",
            "paypal": tokens.get(login, 0) > time.monotonic(),
            "adyen": self.headers["X-API-Key"] == SECRET,
            "shippo": login == f"ShippoToken {SECRET}",
        }
        if not is_known[name]:
            return 401, {"error": "unknown credentials"}
        if name in HEADERS and self.headers[HEADERS[name][0]] != HEADERS[name][1]:
            return 501, {"error": f"this mock needs the header {': '.join(HEADERS[name])}"}
        return self.answer_once(name, path, body)

    def answer_once(self, name: str, path: list[str], body: Json) -> Answer:
        provider, (header, longest) = PROVIDERS[name], KEYS.get(name, ("", 0))
        key = self.headers.get(header, "")
        if len(key) > longest:
            return 400, provider.error("the key is too long")
        if key in stored:
            return stored[key]
        try:
            answer: Answer = provider.answer(self.command, path, body)
        except HttpError as planned:
            return planned.args[0], provider.error(f"planned {planned}")
        if key and (name == "stripe" or answer[0] < 400):
            stored[key] = answer
        return answer


class Server(ThreadingHTTPServer):
    """Takes many connections at once."""

    request_queue_size = 256


server = Server(("127.0.0.1", int(sys.argv[1])), Handler)
threading.Thread(target=deliver_webhooks, args=[sys.argv[2:]], daemon=True).start()
print(f"the providers listen on port {sys.argv[1]}", flush=True)
server.serve_forever()

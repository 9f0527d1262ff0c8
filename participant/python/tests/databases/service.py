"""The test service of this library, which tests/suites/libraries drives. `script.rs` there describes its requests."""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from socketserver import ThreadingMixIn
from typing import Any
from wsgiref.simple_server import WSGIServer, make_server

import httpx
import sqlalchemy
from psycopg_pool import ConnectionPool
from sqlalchemy.orm import Session

from covenant_sql import Covenant, Deadlock, Heuristic, Transaction, Unknown, effect_of, reason_of
from covenant_sql.httpx import Transport
from covenant_sql.wsgi import Middleware

WAIT_TIMEOUT_S = 60
POOL_SIZE = 16
OUTCOMES: dict[type, str] = {Unknown: "unknown", Heuristic: "heuristic", Deadlock: "deadlock"}

ORDERS_URL = os.environ["ORDERS_URL"]
STOCK_URL = os.environ["STOCK_URL"].replace("mysql:", "mysql+pymysql:", 1).replace("postgres:", "postgresql+psycopg:", 1)

# Scenarios read the connections, and PyMySQL would take the TLS that MariaDB offers by itself from 11.4 on.
CLEAR_TEXT = {"ssl_disabled": True} if STOCK_URL.startswith("mysql") else {}
# Only an engine has sessions.
pools: dict[str, Any] = {
    "orders": sqlalchemy.create_engine(ORDERS_URL.replace("postgres:", "postgresql+psycopg:"))
    if os.getenv("HAS_SESSIONS")
    else ConnectionPool(ORDERS_URL, min_size=2, max_size=POOL_SIZE, open=True),
    "stock": sqlalchemy.create_engine(STOCK_URL, pool_size=POOL_SIZE, connect_args=CLEAR_TEXT),
}
covenant = Covenant(os.environ["COVENANT_ENDPOINT"], pools, keys_in="orders")
services = httpx.Client(transport=Transport(), timeout=WAIT_TIMEOUT_S)
plain = httpx.Client(trust_env=False, timeout=WAIT_TIMEOUT_S)


def take(tx: Transaction, step: dict[str, Any]) -> None:
    if "sql" in step:
        if (cursor := tx.connection(step["on"]).execute(step["sql"])).description:
            cursor.fetchall()
    elif "session" in step:
        with Session(pools[step["session"]]) as session, session.begin():
            for one in step["steps"]:
                session.connection().exec_driver_sql(one["sql"])
    elif "call" in step:
        with services.stream("POST", step["call"], json={"steps": step["steps"], "pad": step.get("pad")}) as response:
            response.raise_for_status()
            if step.get("read") == "part":
                next(response.iter_lines())
            elif step.get("read") != "nothing":
                response.read()
    elif "nested" in step:
        with tx.nested(step["nested"]):
            play(tx, step)
    elif "parallel" in step:
        with ThreadPoolExecutor(len(step["parallel"]) or 1) as threads:
            calls = [threads.submit(copy_context().run, play_here, {"steps": [call]}) for call in step["parallel"]]
            play(tx, step)
        for call in calls:
            call.result()
    elif "emit" in step:
        tx.emit(step["emit"], step["data"].encode(), content_type="application/json")
    elif "operation" in step:
        tx.operation(step["on"], base64.b64decode(step["operation"]))
    elif "wait" in step:
        plain.get(step["wait"])
    else:
        raise RuntimeError(f"the application fails at {step}")


def play(tx: Transaction, script: dict[str, Any]) -> None:
    for step in script.get("steps", ()):
        try:
            take(tx, step)
        except Exception:
            if not step.get("swallow"):
                raise


def play_here(script: dict[str, Any]) -> None:
    tx = covenant.current()
    assert tx, "the work is not part of a transaction"
    play(tx, script)


def run(script: dict[str, Any]) -> dict[str, Any]:
    answer: dict[str, Any] = {"id": "", "message": "", "runs": 0}
    limits = {name: script[f"{name}_ms"] / 1000 for name in ("timeout", "lock_timeout") if script.get(f"{name}_ms")}

    def block(tx: Transaction) -> None:
        answer.update(id=tx.id, runs=answer["runs"] + 1)
        play(tx, script)

    try:
        done = covenant.run(script.get("key"), block, **limits)
    except Exception as error:
        outcome = OUTCOMES.get(type(error), "partial" if effect_of(error) == "partial" else "failed")
        return {**answer, "outcome": outcome, "message": str(error), "reason": reason_of(error), "effect": effect_of(error)}
    if done.already_done:
        return {**answer, "outcome": "already_done", "reason": "ALREADY_DONE", "effect": "earlier"}
    return {**answer, "outcome": "committed"}


def application(request: dict[str, Any], respond: Callable[..., object]) -> list[bytes]:
    body = b"done"
    if request["PATH_INFO"] != "/ready":
        script = json.loads(request["wsgi.input"].read(int(request["CONTENT_LENGTH"])))
        if request["PATH_INFO"] == "/run":
            body = json.dumps(run(script)).encode()
        else:
            # The server answers an exception with 500.
            play_here(script)
            body += b"\n" + b"x" * (script.get("pad") or 0)
    respond("200 OK", [("content-length", str(len(body)))])
    return [body]


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads, request_queue_size = True, 128


if __name__ == "__main__":
    host, port = os.environ["LISTEN"].split(":")
    make_server(host, int(port), Middleware(application, covenant), Server).serve_forever()

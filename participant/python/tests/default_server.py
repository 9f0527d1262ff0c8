"""A gRPC server with the default limit on pings, for a test in Rust. It prints its URL, and on stderr what it sees."""

import logging
import queue

import grpc
from test_participant import Coordinator, Session

LASTING_S = 15
"""Pings every 2 s would end a session after 8 s."""

peers: list[str] = []


def count(request: bytes, context: grpc.ServicerContext) -> bytes:
    peers.append(context.peer())
    logging.warning("%d calls on %d connections", len(peers), len(set(peers)))
    return b""


def watch(name: str, session: Session) -> None:
    try:
        session.frames.get(timeout=LASTING_S)
    except queue.Empty:
        logging.warning("%s lasted", name)


coordinator = Coordinator()
calls: "dict[str, grpc.RpcMethodHandler[bytes, bytes]]" = {"GetFigures": grpc.unary_unary_rpc_method_handler(count)}
coordinator.server.add_generic_rpc_handlers(
    [grpc.method_handlers_generic_handler("covenant.ledger.v1.LedgerService", calls)]
)
print(coordinator.url, flush=True)
while True:
    hello, session = coordinator.sessions.get()
    session.welcome()
    coordinator.pool.submit(watch, f"{hello.name} {hello.connection}", session)

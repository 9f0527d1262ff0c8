"""A coordinator that a test plays over a real socket, or a proxy that lets a test disturb a real one."""

from __future__ import annotations

import socket
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf.any_pb2 import Any as Packed
from google.protobuf.message import Message
from google.rpc import error_details_pb2, status_pb2

Reply = Callable[[bytes, grpc.ServicerContext], bytes]
TIMEOUT_S = 20.0


def eventually(condition: Callable[[], object]) -> None:
    until = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < until, "the condition never came true"
        time.sleep(0.01)


def unused_port() -> socket.socket:
    """A socket that keeps a port at which every connection is refused."""
    reserved = socket.socket()
    reserved.bind(("127.0.0.1", 0))
    return reserved


def answer(message: Message) -> Reply:
    return lambda *_: message.SerializeToString()


def fail(code: grpc.StatusCode = grpc.StatusCode.UNAVAILABLE, text: str = "failed to connect to all addresses") -> Reply:
    """A bare status. By default it is the one that grpcio also gives for a request that never left."""
    return lambda _, context: context.abort(code, text)


def refuse(code: grpc.StatusCode, reason: str, domain: str = "covenant", **metadata: str) -> Reply:
    def reply(_: bytes, context: grpc.ServicerContext) -> bytes:
        packed = Packed()
        packed.Pack(error_details_pb2.ErrorInfo(reason=reason, domain=domain, metadata=metadata))
        status = status_pb2.Status(code=code.value[0], message="refused", details=[packed])
        context.set_trailing_metadata((("grpc-status-details-bin", status.SerializeToString()),))
        context.abort(code, "refused")

    return reply


class Scripted(grpc.GenericRpcHandler):
    """Answers each method from its script, whose last reply repeats. Other methods go to `upstream`, if there is one."""

    def __init__(self, upstream: str = "", port: int = 0, tls: grpc.ServerCredentials | None = None) -> None:
        self.scripts: dict[str, list[Reply]] = {}
        self.requests: dict[str, list[bytes]] = defaultdict(list)
        self._paths: dict[str, str] = {}
        self._upstream = grpc.insecure_channel(upstream.removeprefix("http://")) if upstream else None
        self._server = grpc.server(ThreadPoolExecutor(16), [self])
        address = f"127.0.0.1:{port}"
        self.port = self._server.add_secure_port(address, tls) if tls else self._server.add_insecure_port(address)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        self._server.start()

    def play(self, method: str, *replies: Reply) -> None:
        self.scripts[method] = list(replies)

    def forward(self, method: str) -> Reply:
        def reply(request: bytes, context: grpc.ServicerContext) -> bytes:
            assert self._upstream
            call: Any = self._upstream.unary_unary(self._paths[method])
            try:
                return bytes(call(request, timeout=TIMEOUT_S))
            except grpc.RpcError as error:
                context.set_trailing_metadata(tuple((one.key, one.value) for one in error.trailing_metadata()))
                context.abort(error.code(), error.details() or "")

        return reply

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        method = handler_call_details.method.rpartition("/")[2]
        self._paths[method] = handler_call_details.method

        def reply(request: bytes, context: grpc.ServicerContext) -> bytes:
            self.requests[method].append(request)
            script = self.scripts.get(method) or [self.forward(method)]
            return (script.pop(0) if len(script) > 1 else script[0])(request, context)

        return grpc.unary_unary_rpc_method_handler(reply) if self._upstream or method in self.scripts else None

    def stop(self) -> None:
        self._server.stop(0).wait()
        if self._upstream:
            self._upstream.close()

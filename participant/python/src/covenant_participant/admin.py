"""`covenant.v1.ParticipantAdminService`: lists the branches in doubt, and lets an operator decide them.

`covenant in-doubt` and `covenant branch` ask for it with `--participant-endpoint`. Add it to the server of a `gate.Gate`:
`participant_admin_pb2_grpc.add_ParticipantAdminServiceServicer_to_server(AdminService(participant), gate.server)`. It needs
the package's extra `admin`. On a server of your own it checks no roles. That server needs `SERVER_OPTIONS` and 256 threads:
a manual decision takes a thread for up to 5 s, and `covenant branch resolve` sends that many at once.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NoReturn

import grpc
from covenant.v1 import participant_admin_pb2 as pb
from covenant.v1 import participant_admin_pb2_grpc
from covenant.v1 import types_pb2 as types
from google.protobuf import any_pb2
from google.rpc import error_details_pb2, status_pb2
from grpc_status import rpc_status

from . import wire
from .participant import Participant, Refused
from .values import Decision, OpenBranch, Operator, Xid

DEFAULT_PAGE_SIZE = 100
"""The page size if the request gives none."""
MAX_PAGE_SIZE = 1_000
"""The maximum page size."""
MAX_ACTOR_BYTES = 256
"""The maximum length of an admin command's actor."""
MAX_REASON_BYTES = 1_024
"""The longest reason."""
SERVER_OPTIONS = [("grpc.http2.min_ping_interval_without_data_ms", 1_000), ("grpc.keepalive_permit_without_calls", 1)]
"""For `grpc.server(options=...)`. The `covenant` command pings while it waits, more often than gRPC's default permits."""
CALLER: ContextVar[tuple[str, str] | None] = ContextVar("caller", default=None)
"""During a call that a `Gate` with TLS admitted: the caller's name, and the certificate or token that proved it."""

_BRINGS = {
    Decision.COMMIT: "the branch commits and frees its holds; if the decision was ABORT, that is a heuristic mismatch",
    Decision.ABORT: "the branch aborts and frees its holds; if the decision was COMMIT, that is a heuristic mismatch",
}


def refuse(context: grpc.ServicerContext, code: str, reason: str, message: str) -> NoReturn:
    """Ends a call with a status and its ErrorInfo; `code` is the name of a gRPC code."""
    detail = any_pb2.Any()
    detail.Pack(error_details_pb2.ErrorInfo(reason=reason, domain="covenant"))
    status = status_pb2.Status(code=grpc.StatusCode[code].value[0], message=message, details=[detail])
    context.abort_with_status(rpc_status.to_status(status))


class AdminService(participant_admin_pb2_grpc.ParticipantAdminServiceServicer):
    """The service of one participant."""

    def __init__(self, participant: Participant) -> None:
        self._participant = participant

    def ListBranches(self, request: pb.ListBranchesRequest, context: grpc.ServicerContext) -> pb.ListBranchesResponse:
        """Lists the branches that wait for a decision or for FORGET, by xid. The page token is the next xid."""
        size = min(request.page_size or DEFAULT_PAGE_SIZE, MAX_PAGE_SIZE)
        if request.page_token and not re.fullmatch(r"[0-9a-f]{80}", request.page_token, re.ASCII):
            _invalid(context, "page_token", "it was not issued by this server; leave it empty for the first page")
        token = bytes.fromhex(request.page_token)
        branches = [branch for branch in self._branches(context) if branch.xid.to_bytes() >= token]
        away = self._participant.away
        return pb.ListBranchesResponse(
            participant=self._participant.name,
            joined=not away,
            away=away,
            branches=map(_local, branches[:size]),
            next_page_token=branches[size].xid.to_bytes().hex() if len(branches) > size else "",
        )

    def ResolveBranch(self, request: pb.ResolveBranchRequest, context: grpc.ServicerContext) -> pb.ResolveBranchResponse:
        """Decides a prepared branch manually, unless the coordinator answers."""
        if request.decision not in (types.DECISION_COMMIT, types.DECISION_ABORT):
            _invalid(context, "decision", "it is required; give COMMIT or ABORT")
        xid, by = self._ordered(request, context)
        what = Decision.COMMIT if request.decision == types.DECISION_COMMIT else Decision.ABORT
        with _refusals(context):
            if request.validate_only:
                self._participant.may_resolve(xid, what)
            else:
                self._participant.resolve(xid, what, by)
        return pb.ResolveBranchResponse(what=_BRINGS[what])

    def ForgetBranch(self, request: pb.ForgetBranchRequest, context: grpc.ServicerContext) -> pb.ForgetBranchResponse:
        """Forgets a branch that was decided manually, unless its coordinator may still send FORGET."""
        xid, by = self._ordered(request, context)
        with _refusals(context):
            if request.validate_only:
                self._participant.may_forget(xid)
            else:
                self._participant.forget(xid, by)
        what = "the participant stops reporting that the branch was decided manually; its effect does not change"
        return pb.ForgetBranchResponse(what=what)

    def _ordered(
        self, request: pb.ResolveBranchRequest | pb.ForgetBranchRequest, context: grpc.ServicerContext
    ) -> tuple[Xid, Operator]:
        """Validates an admin command and its etag, and returns its branch and its operator."""
        for field, text, most in (
            ("actor", request.actor, MAX_ACTOR_BYTES),
            ("reason", request.reason, MAX_REASON_BYTES),
        ):
            if not text.strip() or len(text.encode()) > most:
                _invalid(context, field, f"it has {len(text.encode())} bytes; give 1 to {most} bytes that are not all blank")
        if not request.HasField("xid"):
            _invalid(context, "xid", "it is required; give the xid of the attempt")
        if not request.etag and not request.validate_only:
            _invalid(context, "etag", "it is required; give the etag that was listed with the branch")
        xid = wire.from_xid(request.xid)
        present = next((branch.state for branch in self._branches(context) if branch.xid == xid), None)
        # An unknown branch is left to the machine, whose refusal is more precise.
        if request.etag and present and request.etag != present:
            why = "the branch's state changed since you read it (etag mismatch), so nothing was done; read it again"
            refuse(context, "FAILED_PRECONDITION", "OTHER_STATE", why)
        return xid, Operator(_who(request.actor, context), request.reason)

    def _branches(self, context: grpc.ServicerContext) -> list[OpenBranch]:
        try:
            return self._participant.branches()
        except RuntimeError as error:
            _unknown(context, error)


def _who(typed: str, context: grpc.ServicerContext) -> str:
    """The caller's authenticated name with the actor that they typed; without authentication, just that actor."""
    if caller := CALLER.get():
        name, proof = caller
        return f"{name} ({proof}; typed: {typed}".encode()[: MAX_ACTOR_BYTES - 1].decode(errors="ignore") + ")"
    if wire.AUTHENTICATED_ACTOR.fullmatch(typed):
        _invalid(context, "actor", "it has the form of an authenticated identity; give a plain name")
    return typed


@contextmanager
def _refusals(context: grpc.ServicerContext) -> Iterator[None]:
    """Converts the participant's exceptions to the status of the call."""
    try:
        yield
    except Refused as refused:
        code = "RESOURCE_EXHAUSTED" if refused.code == "BOUND_REACHED" else "FAILED_PRECONDITION"
        refuse(context, code, refused.code, str(refused))
    except RuntimeError as error:
        _unknown(context, error)


def _unknown(context: grpc.ServicerContext, error: RuntimeError) -> NoReturn:
    """Ends the call without an ErrorInfo, because the command may have been carried out."""
    context.abort(grpc.StatusCode.UNAVAILABLE, str(error))


def _invalid(context: grpc.ServicerContext, field: str, why: str) -> NoReturn:
    refuse(context, "INVALID_ARGUMENT", "INVALID_ARGUMENT", f"{field}: {why}")


def _local(branch: OpenBranch) -> pb.LocalBranch:
    local = pb.LocalBranch(
        xid=wire.xid(branch.xid),
        transaction_id=branch.transaction_id,
        state=f"BRANCH_STATE_{branch.state}",
        attempts=branch.attempts,
        # The state is the etag: nothing else that matters to an operator can change.
        etag=branch.state,
    )
    local.since.FromMilliseconds(time.time_ns() // 1_000_000 - branch.age_ms)
    return local

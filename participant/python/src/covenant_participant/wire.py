"""Converts between the generated messages and the types in `values`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from uuid import UUID

from covenant.v1 import participant_pb2 as pb
from covenant.v1 import types_pb2 as types

from covenant_base.limits import MAX_FRAME_BYTES, cut

from .effects import Heard, Say, Seen
from .values import Decision, Floor, Incarnation, No, Operator, Vote, Xid

PROTOCOL_VERSION = 1
"""The version that this package speaks."""
MAX_SEEN_POSITIONS = 1024
"""The maximum number of coordinator lineages whose position one Hello reports."""
MAX_CODE_BYTES = 64
"""The longest code of a NO."""
MAX_DETAIL_BYTES = 512
"""The longest detail of a NO."""
AUTHENTICATED_ACTOR = re.compile(r"(.*?) \(((?:certificate|token) .*; typed: .*)\)", re.DOTALL)
"""Splits `Operator.who` of an authenticated caller into the name and the audit's `authenticated_by`."""

_CODE = re.compile(r"[A-Z][A-Z0-9_]{0,63}")


class ProtocolError(Exception):
    """The coordinator sent what this version does not understand; the session ends."""


def lineage(value: UUID) -> types.Lineage:
    """A lineage for the wire."""
    return types.Lineage(high=value.int >> 64, low=value.int & (1 << 64) - 1)


def from_lineage(high: int, low: int) -> UUID:
    """A lineage from its halves."""
    return UUID(int=high << 64 | low)


def xid(value: Xid) -> types.Xid:
    """An xid for the wire."""
    half = lineage(value.lineage)
    return types.Xid(lineage_high=half.high, lineage_low=half.low, counter=value.counter, bits=value.bits, seq=value.seq)


def from_xid(value: types.Xid) -> Xid:
    """An xid from the wire."""
    return Xid(from_lineage(value.lineage_high, value.lineage_low), value.counter, value.bits, value.seq)


def resolved_by_hand(transaction_id: str, attempt: Xid, what: Decision, by: Operator, now: int) -> bytes:
    """The encoded audit entry for a branch that was decided manually, in the form that all participants use."""
    order = types.AuditedOrder(
        time_unix_ms=now,
        reason=by.why,
        order="Resolve",
        transaction_id=transaction_id,
        xid=str(attempt),
        before="PREPARED",
        after=f"HEURISTIC_{what.name}",
    )
    return _encode_command(order, by)


def forgotten_by_hand(transaction_id: str, attempt: Xid, what: Decision, by: Operator, now: int) -> bytes:
    """The encoded audit entry for forgetting a branch that was decided manually."""
    order = types.AuditedOrder(
        time_unix_ms=now,
        reason=by.why,
        order="ForgetBranch",
        transaction_id=transaction_id,
        xid=str(attempt),
        before=f"HEURISTIC_{what.name}",
        after="FORGOTTEN",
    )
    return _encode_command(order, by)


def _encode_command(order: types.AuditedOrder, by: Operator) -> bytes:
    known = AUTHENTICATED_ACTOR.fullmatch(by.who)
    order.actor, order.authenticated_by = known.groups() if known else (by.who, "")
    return order.SerializeToString(deterministic=True)


def hello(name: str, own: UUID, incarnation: Incarnation, connection: int, seen: dict[UUID, Seen]) -> pb.Hello:
    """The first message of a session."""
    positions = [
        pb.SeenPosition(lineage=lineage(of), position=position, promised=types.Floor(counter=mark.counter, seq=mark.seq))
        for of, (position, mark) in seen.items()
    ]
    return pb.Hello(
        protocol_versions=[PROTOCOL_VERSION],
        name=name,
        lineage=lineage(own),
        incarnation=types.Incarnation(counter=incarnation.counter, bits=incarnation.bits),
        connection=connection,
        positions=positions[:MAX_SEEN_POSITIONS],
    )


def from_welcome(frame: pb.JoinResponse) -> tuple[UUID, int]:
    """The coordinator's lineage, and the maximum size of a frame to it in bytes."""
    welcome = frame.welcome
    if not frame.HasField("welcome") or not welcome.HasField("lineage"):
        raise ProtocolError("the first frame has no Welcome, so this server is not a coordinator")
    if welcome.protocol_version != PROTOCOL_VERSION:
        raise ProtocolError(f"the coordinator chose protocol version {welcome.protocol_version}, not {PROTOCOL_VERSION}")
    longest = min(welcome.max_frame_bytes or MAX_FRAME_BYTES, MAX_FRAME_BYTES)
    return from_lineage(welcome.lineage.high, welcome.lineage.low), longest


def from_frame(frame: pb.JoinResponse) -> tuple[list[Heard], Floor | None, int]:
    """The messages of a frame, then low-water mark and position."""
    heard = []
    for message in frame.messages:
        kind = message.WhichOneof("content")
        if kind is None or not message.HasField("xid"):
            raise ProtocolError("a message of the coordinator has no xid or no content that this version knows")
        prepare = message.prepare
        attempt = from_xid(message.xid)
        heard.append(Heard(kind, attempt, prepare.transaction_id, prepare.operation, prepare.trace.parent))
    mark = Floor(frame.floor.counter, frame.floor.seq) if frame.HasField("floor") else None
    return heard, mark, frame.position


def frames(
    said: Iterable[Say], longest: int, events: Mapping[Xid, Sequence[types.Event]] | None = None
) -> Iterator[pb.JoinRequest]:
    """Packs the messages in order into frames of at most `longest` bytes. `events` go with the YES of their branch."""
    frame, size = pb.JoinRequest(), 0
    for say in said:
        message = _say(say)
        if events and say.value is Vote.YES:
            message.vote.events.extend(events.get(say.xid, ()))
        # Tag and length of the message take 4 bytes at most.
        more = message.ByteSize() + 4
        if frame.messages and size + more > longest:
            yield frame
            frame, size = pb.JoinRequest(), 0
        frame.messages.append(message)
        size += more
    if frame.messages:
        yield frame


def confirmations(released: list[Xid], longest: int) -> Iterator[pb.JoinRequest]:
    """Frames that confirm these aborts. An xid takes less than 64 bytes, and a frame carries at most 1,024."""
    most = max(1, min(longest // 64, 1_024))
    for at in range(0, len(released), most):
        yield pb.JoinRequest(released=map(xid, released[at : at + most]))


def _say(say: Say) -> pb.ParticipantMessage:
    message = pb.ParticipantMessage(xid=xid(say.xid))
    if isinstance(say.value, No):
        message.vote.CopyFrom(pb.Vote(kind=pb.VOTE_KIND_NO, reason=_reason(say.value)))
    elif isinstance(say.value, Vote):
        yes = say.value is Vote.YES
        message.vote.kind = pb.VOTE_KIND_YES if yes else pb.VOTE_KIND_READ_ONLY
    elif isinstance(say.value, Decision):
        committed = say.value is Decision.COMMIT
        message.report.what = types.HEURISTIC_COMMIT if committed else types.HEURISTIC_ABORT
    else:
        # These messages have no fields, so only mark the one as present.
        getattr(message, say.kind).SetInParent()
    return message


def _reason(no: No) -> types.NoReason:
    """The reason of a NO. An invalid code is replaced by INVALID_REASON_CODE, and quoted in the detail."""
    if _CODE.fullmatch(no.code):
        return types.NoReason(code=no.code, detail=cut(no.detail, MAX_DETAIL_BYTES))
    detail = f"{json.dumps(cut(no.code, MAX_CODE_BYTES))} is not a valid code for a NO: {no.detail}"
    return types.NoReason(code="INVALID_REASON_CODE", detail=cut(detail, MAX_DETAIL_BYTES))

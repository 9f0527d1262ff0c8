"""Lists the transactions that a participant remembers, for a coordinator whose log was lost."""

from collections.abc import Iterable

from covenant.v1 import history_pb2 as pb

from .resource import Resource


def transactions(question: pb.HistoryQuestion, in_doubt: Iterable[str], resource: Resource) -> list[pb.HistoryRecord]:
    """A participant's answer. List `in_doubt` before this call, so that a branch that commits meanwhile is not missed."""
    records = {
        id: pb.HistoryRecord(id=id, state=pb.HISTORY_STATE_IN_DOUBT)
        for id in in_doubt
        if id.startswith(question.prefix) and id > question.after
    }
    if (committed := resource.committed_ids(question.prefix, question.after, question.limit)) is None:
        raise NotImplementedError("its resource does not list its commits; implement committed_ids")
    for id, time_ms in committed:
        records[id] = pb.HistoryRecord(id=id, state=pb.HISTORY_STATE_DONE, time_unix_ms=time_ms)
    return [records[id] for id in sorted(records)[: question.limit]]

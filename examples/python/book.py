"""Sends a transaction that books seat 12A at the participant flight-7.

Usage: python book.py http://127.0.0.1:7400
"""

import sys
import time

from covenant.v1 import transaction_pb2 as pb
from covenant.v1 import transaction_pb2_grpc, types_pb2
from covenant_participant import Dialer

request = pb.ExecuteRequest(transaction_id="booking-1")
request.created.FromMilliseconds(time.time_ns() // 1_000_000)  # the same in every retry of this id
request.branches.add(participant="flight-7", operation=b"12A")
with Dialer(sys.argv[1]).connect() as channel:
    answer = transaction_pb2_grpc.TransactionServiceStub(channel).Execute(request, timeout=10).transaction
print(answer.transaction_id, types_pb2.Outcome.Name(answer.outcome), answer.reason.code)

"""Prints each TransferCompleted event of the feed, and continues where it stopped after a restart.

Usage: python consumer.py 127.0.0.1:7400
"""

import sys
import time

import grpc
from covenant.v1 import event_pb2 as pb
from covenant.v1 import event_pb2_grpc

NAME = "warehouse"
FINAL = {"ABORTED", "OUT_OF_RANGE", "DATA_LOSS", "INVALID_ARGUMENT", "UNIMPLEMENTED"}
feed = event_pb2_grpc.EventServiceStub(grpc.insecure_channel(sys.argv[1]))
request = pb.SubscribeRequest(consumer=NAME, filter=pb.EventFilter(types=["TransferCompleted"]))

while True:
    try:
        for frame in feed.Subscribe(request, wait_for_ready=True):
            for one in frame.events:
                print(one.id, one.event.subject, one.event.data.decode(), flush=True)
            done = pb.AcknowledgeRequest(consumer=NAME, subscription=frame.subscription, position=frame.position)
            try:
                feed.Acknowledge(done, timeout=10)  # after the work: a crash before it repeats the frame
            except grpc.RpcError as error:
                print("not acknowledged:", error.details(), file=sys.stderr)  # the stream will say why
    except grpc.RpcError as error:
        if error.code().name in FINAL:  # taken over, or events have expired: an operator must check
            sys.exit(error.details())
        time.sleep(1)

"""`python -m covenant_ledger`: the flags, the ready line and the exit codes of `covenant ledger`."""

from __future__ import annotations

import argparse
import json
import logging
import os
import re
import signal
import sys
import threading
from pathlib import Path

from covenant.ledger.v1 import ledger_pb2_grpc
from covenant.v1 import participant_admin_pb2_grpc

from covenant_base.credentials import FILES, Credentials
from covenant_participant import Participant, StoreError
from covenant_participant.admin import AdminService
from covenant_participant.gate import Gate
from covenant_participant.sqlite import _StoreInUse

from .ledger import MAX_AMOUNT, Ledger, Problem
from .service import LedgerService

JOIN_WAIT_S = 3.0
"""How long the ready line waits for the first session; after that it says `"joined": false`."""
CRASH_POINTS = ("p.prepare.received", "p.prepared.forced", "p.decision.received", "p.committed.forced")
"""Where `--crash-at` can end the process."""


def opening(text: str) -> tuple[str, str, int]:
    """Parses NAME=AMOUNT:CURRENCY from the right, because a name may contain `=` and `:`."""
    found = re.fullmatch(r"(.+)=(\d{1,19}):([A-Z]{3})", text, re.ASCII)
    if not found or int(found[2]) > MAX_AMOUNT:
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=AMOUNT:CURRENCY, e.g. alice=500000:THB")
    return found[1], found[3], int(found[2])


def crash_point(text: str) -> tuple[str, str]:
    """Reads NAME[:TRANSACTION_ID]."""
    point, _, transaction_id = text.partition(":")
    if point not in CRASH_POINTS:
        raise argparse.ArgumentTypeError(f"{point!r} is not one of {', '.join(CRASH_POINTS)}")
    return point, transaction_id


def arguments() -> argparse.Namespace:
    """Parses the command line."""
    parser = argparse.ArgumentParser(
        prog="covenant_ledger",
        description="Run a ledger in Python, the demo participant.",
        epilog="When it is ready it prints one line of JSON on stdout. SIGTERM and SIGINT stop it; what is prepared stays "
        "prepared. Exit codes: 0 stopped; 2 a wrong argument; 6 the port or the directory is in use; 70 anything else.",
    )
    add = parser.add_argument
    add("--name", required=True, help="the name under which it joins the coordinator; it must never change")
    add("--data-dir", required=True, type=Path, metavar="DIR", help="the directory of its database; not on a tmpfs")
    add("--coordinator", default="http://127.0.0.1:7400", metavar="URL", help="the coordinator to join (%(default)s)")
    add("--listen", default="127.0.0.1:7410", metavar="ADDRESS", help="its address; port 0 picks a free one (%(default)s)")
    add("--open", action="append", default=[], type=opening, metavar="NAME=AMOUNT:CURRENCY", help="open an account")
    add("--tls-dir", metavar="DIR", help="its credentials, as `covenant pki issue` makes them (COVENANT_TLS_DIR)")
    for setting, name in FILES.items():
        add(f"--{setting.replace('_', '-')}", type=Path, help=f"instead of DIR/{name} (COVENANT_{setting.upper()})")
    add("--token-listen", metavar="ADDRESS", help="a second TLS port, for clients with a token and no certificate")
    add("--insecure", action="store_true", help="serve clear text to anybody, also off loopback (COVENANT_INSECURE)")
    add("--crash-at", action="append", default=[], type=crash_point, help=argparse.SUPPRESS)
    add("--stop-with-stdin", action="store_true", help=argparse.SUPPRESS)
    return parser.parse_args()


def stop_signal(with_stdin: bool) -> threading.Event:
    """Set by SIGTERM and SIGINT, and by the end of stdin if that is asked for."""
    stop = threading.Event()
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())

    def read() -> None:
        while sys.stdin.buffer.read(1024):
            pass
        stop.set()

    if with_stdin:
        threading.Thread(target=read, daemon=True).start()
    return stop


def database(directory: Path) -> Path:
    """The database file in this directory. Refuses a directory of `covenant ledger`, whose name it would take over."""
    path = directory / "ledger.db"
    if not path.exists() and (directory / "format").exists():
        raise StoreError(f"{directory} belongs to a ledger of `covenant ledger`; give --data-dir a directory of its own")
    return path


def run(args: argparse.Namespace) -> None:
    """Serves until a signal comes."""

    def passing(point: str, transaction_id: str) -> None:
        if (point, transaction_id) in args.crash_at or (point, "") in args.crash_at:
            print(f"crash point {point} reached", file=sys.stderr, flush=True)
            os.abort()

    stop = stop_signal(args.stop_with_stdin)
    credentials = Credentials(args.tls_dir, **{setting: getattr(args, setting) for setting in FILES})
    gate = Gate(credentials, insecure=args.insecure)
    server, port = gate.server, gate.listen(args.listen)
    if args.token_listen:
        gate.listen(args.token_listen, for_tokens=True)
    ledger = Ledger(database(args.data_dir), args.open)
    ledger_pb2_grpc.add_LedgerServiceServicer_to_server(LedgerService(ledger), server)
    with Participant(args.name, args.coordinator, ledger, passing, credentials=credentials) as participant:
        participant_admin_pb2_grpc.add_ParticipantAdminServiceServicer_to_server(AdminService(participant), server)
        server.start()
        away = participant.wait_joined(JOIN_WAIT_S)
        ready = {
            "ready": True,
            "listen": f"{args.listen.rpartition(':')[0]}:{port}",
            "name": args.name,
            "lineage": str(participant.recovered.lineage),
            "incarnation": participant.recovered.incarnation.counter,
            "in_doubt": len(participant.recovered.in_doubt),
            "joined": away is None,
            "away": away,
        }
        print(json.dumps(ready, separators=(",", ":")), flush=True)
        while not stop.wait(0.5):
            if not participant.is_running:
                break
        server.stop(1.0).wait()
    participant.wait()
    ledger.close()


def main() -> None:
    """The command."""
    args = arguments()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    try:
        run(args)
    except (StoreError, Problem, ValueError) as error:
        sys.exit(_say(error, 6 if isinstance(error, _StoreInUse) else 2))
    except RuntimeError as error:
        sys.exit(_say(error, 6 if "bind" in str(error) else 70))


def _say(error: Exception, code: int) -> int:
    print(f"error: {error}", file=sys.stderr)
    return code


if __name__ == "__main__":
    main()

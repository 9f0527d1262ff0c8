"""A webhook receiver for tests. Prints its port, then one JSON line per request. Runs in a directory of its own."""

import base64
import hmac
import json
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        event = self.headers["webhook-id"]
        signed = f"{event}.{self.headers['webhook-timestamp']}.".encode() + body
        digest = hmac.digest(base64.b64decode(sys.argv[1].removeprefix("whsec_")), signed, "sha256")
        answers = dict(pair.split("=") for pair in Path("answers").read_text().split())
        status = int(answers.get(event, answers.get("*", "204")))
        is_signed = self.headers["webhook-signature"] == "v1," + base64.b64encode(digest).decode()
        seen = {"status": status, "signed": is_signed, "path": self.path, "body": body.decode(), "at": time.monotonic()}
        print(json.dumps(dict(self.headers) | seen), flush=True)
        self.send_response_only(status)
        self.send_header("location", "/elsewhere")
        if status == 429:
            self.send_header("retry-after", "1")
        self.end_headers()
        if status == 418:
            self.wfile.write(f"Cannot POST {self.path} {self.headers['authorization']}".encode())


HTTPServer.request_queue_size = 64
server = HTTPServer(("127.0.0.1", 0), Receiver)
if Path("server.pem").exists():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("server.pem", "server.key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()

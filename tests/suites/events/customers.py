"""Receives notifications for the tests: `customers.py KIND PORT FILE` appends a JSON line for each message.

KIND is http, or a real SMTP server (aiosmtpd): plain, utf8, or starttls or tls with a login. The recipient's name chooses
the answer: "gone" is refused, "busy" is deferred once, and "silent" is taken once without a confirmation.

The file "answers" sets other answers, with lines such as `mail NAME=550 no` and `http *=404`. The file "login" sets user
and password.
"""

import asyncio
import email.policy
import json
import random
import re
import ssl
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult

DICE = random.Random(1)

KIND, PORT, FILE = sys.argv[1:]
seen: set[str] = set()


def lines(name: str) -> list[str]:
    return Path(name).read_text().splitlines() if Path(name).exists() else []


def refusal(channel: str, to: str) -> str | None:
    answers = dict(line.split("=", 1) for line in lines("answers"))
    return answers.get(f"{channel} {to.split('@')[0]}") or answers.get(f"{channel} *")


async def take(to: str, key: str, **message: object) -> str:
    trouble = to.split("@")[0] if key not in seen else ""
    seen.add(key)
    if trouble not in ("gone", "busy"):
        with open(FILE, "a") as file:  # It blocks, because the line must be whole before the answer.
            file.write(json.dumps({"to": to, "key": key, **message}) + "\n")
    if DICE.random() < 0.01:
        await asyncio.sleep(0.02)
    return trouble


class Mailbox:
    async def handle_RCPT(self, _server: Any, _session: Any, envelope: Any, address: str, _options: Any) -> str:
        envelope.rcpt_tos = [address]
        return refusal("mail", address) or "250 ok"

    async def handle_DATA(self, _server: Any, session: Any, envelope: Any) -> str:
        if KIND.endswith("tls") and not session.authenticated:
            return "530 log in first"
        raw = envelope.content.decode().replace("=\r\n", "")
        key, subject = (re.findall(f"(?m)^{name}: (.*)\r", raw)[0] for name in ("Message-ID", "Subject"))
        parts: dict[str, object] = {"title": subject, "hello": session.host_name, "sender": envelope.mail_from}
        # Parsing it whole takes too long for the ten thousand mails that come without TLS.
        if KIND.endswith("tls"):
            mail: Any = email.message_from_bytes(envelope.content, policy=email.policy.default)
            parts |= {kind: mail.get_body((kind,)).get_content() for kind in ("plain", "html")}
            parts |= {"names": [one.display_name for one in mail["To"].addresses], "bcc": mail["Bcc"]}
        trouble = await take(",".join(envelope.rcpt_tos), key, **parts)
        if trouble == "silent":
            await asyncio.Future()
        return {"gone": "550 no such user", "busy": "451 later"}.get(trouble, "250 ok")


async def http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            headers = dict(re.findall(r"(?m)^(\S+): (.*)\r", (await reader.readuntil(b"\r\n\r\n")).decode()))
            body = json.loads(await reader.readexactly(int(headers["content-length"])))
            if not (status := int(refusal("http", body.get("to", "")) or 0)):
                trouble = await take(key=headers.get("idempotency-key") or headers["ce-id"], **body)
                status = {"gone": 400, "busy": 429, "silent": 504}.get(trouble, 200)
            writer.write(b"HTTP/1.1 %d X\r\ncontent-length: 0\r\n\r\n" % status)


def log_in(*arguments: Any) -> Any:
    return AuthResult(
        success=[part.decode() for part in arguments[-1]] == (lines("login") or ["bank", "s3cret"]), handled=False
    )


async def main() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if KIND.endswith("tls"):
        tls.load_cert_chain("cert.pem", "key.pem")

    def connection() -> Any:
        if KIND == "http":
            return asyncio.StreamReaderProtocol(asyncio.StreamReader(), http)
        upgrade = tls if KIND == "starttls" else None
        login: dict[str, Any] = {"authenticator": log_in, "auth_require_tls": bool(upgrade)}
        return SMTP(Mailbox(), hostname="test", tls_context=upgrade, enable_SMTPUTF8=KIND == "utf8", **login)

    await asyncio.get_running_loop().create_server(connection, "127.0.0.1", int(PORT), ssl=tls if KIND == "tls" else None)
    print("ready", flush=True)
    await asyncio.Future()


asyncio.run(main())

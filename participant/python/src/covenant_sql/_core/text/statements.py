"""Reads enough of the application's SQL to find the statements that must not be sent, such as COMMIT."""

from __future__ import annotations

import re
from collections.abc import Iterator

_KEYWORDS = re.compile(r"\b(?:COMMIT|END|ABORT|ROLLBACK|PREPARE)\b", re.IGNORECASE)
_LETTER = r"A-Za-z_\x80-\U0010ffff"
_ESCAPED = r"'(?:[^'\\]|\\.|'')*'"
_OTHERS = rf"""--[^\r\n]*|/\*|"[^"]*"|(\$(?:[{_LETTER}][{_LETTER}0-9]*)?\$).*?\1|[{_LETTER}][{_LETTER}0-9$]*|\S"""
_TOKEN = re.compile(rf"[Ee]{_ESCAPED}|'[^']*'|{_OTHERS}", re.DOTALL)
_TOKEN_WITH_ESCAPES = re.compile(rf"[Ee]?{_ESCAPED}|{_OTHERS}", re.DOTALL)
_MYSQL_LITERAL = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`|/\*(?!M?!).*?\*/|(?:#|--\s)[^\n]*""", re.DOTALL)
_IMPLICIT_COMMIT = re.compile(
    r"(?:\s|/\*M?!\d*|/\*(?!M?!)(?:[^*]|\*(?!/))*\*/|(?:#|--\s)[^\n]*\n)*(?:(GRANT|REVOKE)\b|"
    r"(ALTER|CREATE|DROP|RENAME|TRUNCATE|LOCK|UNLOCK|ANALYZE|CHECK|OPTIMIZE|REPAIR|FLUSH)\b"
    r"(?!\s+(?:(?:OR\s+REPLACE\s+)?TEMPORARY|PREPARE|FORMAT|SELECT|UPDATE|DELETE)\b))",
    re.IGNORECASE | re.DOTALL,
)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")


def ending_in(text: str, has_escapes: bool = False) -> str | None:
    """The keyword of the first statement in a text for PostgreSQL that would end the transaction.

    `has_escapes` says that standard_conforming_strings is off.
    """
    if not _KEYWORDS.search(text):
        return None
    is_in_body = False
    for words in _statements(text, _TOKEN_WITH_ESCAPES if has_escapes else _TOKEN):
        first = words[0]
        if is_in_body:
            is_in_body = first != "END"
        elif first == "CREATE":
            # The body of a function may have statements of its own, and END closes it.
            is_in_body = any(
                words[at : at + 2] == ["BEGIN", "ATOMIC"] and words[at + 2 :] != ["END"] for at in range(len(words))
            )
        elif first in ("COMMIT", "END", "ABORT") or (first == "ROLLBACK" and "TO" not in words[1:3]):
            return first
        elif words[:2] == ["PREPARE", "TRANSACTION"]:
            return "PREPARE TRANSACTION"
    return None


def controls_transaction(text: str) -> bool:
    """Whether a text for PostgreSQL may set or end a savepoint or choose an isolation level, so that none may enclose it."""
    firsts = (words[0] for words in _statements(text, _TOKEN)) if ";" in text else [first_word(text)]
    return any(first.lower() in ("savepoint", "release", "rollback", "set", "begin", "start") for first in firsts)


def first_word(text: str) -> str:
    """The first token of a text for PostgreSQL that is no comment and no opening parenthesis, in upper case."""
    at = 0
    while found := _TOKEN.search(text, at):
        token, at = found[0], found.end()
        if token == "/*":
            at = _end_of_comment(text, at)
        elif not token.startswith(("--", "(")):
            return token.upper()
    return ""


def _statements(text: str, tokens: re.Pattern[str]) -> Iterator[list[str]]:
    """The tokens of each statement, in upper case and without comments."""
    words: list[str] = []
    at = 0
    while found := tokens.search(text, at):
        token, at = found[0], found.end()
        if token == "/*":
            at = _end_of_comment(text, at)
        elif token == ";":
            if words:
                yield words
            words = []
        elif not token.startswith("--"):
            words.append(token.upper())
    if words:
        yield words


def _end_of_comment(text: str, at: int) -> int:
    depth = 1
    for delimiter in _COMMENT_DELIMITER.finditer(text, at):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return delimiter.end()
    return len(text)


def without_mysql_literals(text: str) -> str:
    """A text for MySQL without its strings, quoted names and comments. A comment that the server runs is kept."""
    return _MYSQL_LITERAL.sub(" ", text)


def only_mysql_statement(text: str) -> str:
    """The words of a text for MySQL in upper case, or nothing if it has several statements."""
    words = without_mysql_literals(text).strip().removesuffix(";")
    return "" if ";" in words else words.upper()


def may_have_several_results(text: str) -> bool:
    """Whether a text for MySQL has several statements, or may run a procedure."""
    return not (words := only_mysql_statement(text)) or bool(re.search(r"\b(CALL|EXECUTE)\b", words))


def implicit_commit_in(text: object) -> str:
    """The first word of a text before which MySQL commits, such as TRUNCATE, or nothing. UNLOCK commits only after LOCK."""
    found = _IMPLICIT_COMMIT.match(text) if isinstance(text, str) else None
    return (found[1] or found[2]).upper() if found else ""

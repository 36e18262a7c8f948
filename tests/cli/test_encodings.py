"""The words of a text file do not depend on its encoding and line endings."""

import unicodedata
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.cli.commands import demo
from paxos_ray.cli.commands.word_count import words
from paxos_ray.cli.exit_codes import CommandError

TEXT = """Il était une fois une très petite fille qui aimait le café au lait.
Die Straße war überfüllt; Bäume und Häuser säumten den Weg.
Where is the naïve façade, and where are the señores?
"""
RUSSIAN = """Все люди рождаются свободными и равными в своем достоинстве и правах.
Они наделены разумом и совестью и должны поступать в духе братства.
"""
EXPECTED = Counter(words(TEXT))


def read_text(file: Path, encoding: str | None = None) -> str:
    (text,) = demo._read([file], encoding)
    return text


@pytest.mark.parametrize(
    ("encoding", "guessed"),
    [
        ("utf-8", False),
        ("utf-8-sig", False),
        ("utf-16", False),
        ("utf-32", False),
        ("utf-16-le", True),
        ("utf-16-be", True),
        ("latin-1", True),
        ("cp1252", True),
    ],
)
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_the_same_words_in_every_encoding(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], encoding: str, guessed: bool, line_end: str
) -> None:
    file = tmp_path / "text"
    file.write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    read = read_text(file)
    assert Counter(words(read)) == EXPECTED
    assert ("pass --encoding" in capsys.readouterr().err) == guessed, "a guess must be reported"


@pytest.mark.parametrize("encoding", ["utf-8", "mac_roman"])
def test_text_with_classic_mac_line_endings(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "text"
    file.write_bytes(TEXT.replace("\n", "\r").encode(encoding))
    assert Counter(words(read_text(file))) == EXPECTED


def test_decomposed_accents(tmp_path: Path) -> None:
    file = tmp_path / "text"
    file.write_text(unicodedata.normalize("NFD", TEXT), "utf-8")
    assert Counter(words(read_text(file))) == EXPECTED


@pytest.mark.parametrize("encoding", ["cp1251", "koi8-r"])
def test_other_scripts(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "text"
    file.write_bytes(RUSSIAN.encode(encoding))
    assert words(read_text(file)) == words(RUSSIAN)


def test_invalid_bytes_are_reported_and_affect_no_other_words(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "text"
    file.write_bytes(TEXT.encode() + b"a stray \xff byte\n")
    read = read_text(file)
    assert Counter(words(read)) == EXPECTED + Counter(["a", "stray", "byte"])
    assert "not UTF-8" in capsys.readouterr().err
    file.write_bytes(TEXT.encode() + b"a nul\0 here\n")
    assert Counter(words(read_text(file))) == EXPECTED + Counter(["a", "nul", "here"])


def test_a_given_encoding_is_used(tmp_path: Path) -> None:
    file = tmp_path / "text"
    file.write_bytes("café".encode("cp437"))
    assert read_text(file, "cp437") == "café"
    with pytest.raises(CommandError):
        read_text(file, "utf-8")


def test_undecodable_bytes_do_not_truncate_the_text(tmp_path: Path) -> None:
    file = tmp_path / "text"
    file.write_bytes(b"one \x81 two")
    assert {"one", "two"} <= set(words(read_text(file)))


def test_the_demo_reports_a_guessed_encoding(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "text"
    file.write_bytes(TEXT.encode("latin-1"))
    (read,) = demo._read([file], None)
    assert Counter(words(read)) == EXPECTED
    assert f"{file} is not marked as Unicode and is read as cp1252" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("encoding", "message"), [("utf-9", "unknown encoding 'utf-9'"), ("ascii", "is not in ascii")]
)
def test_a_wrong_encoding_is_wrong_usage(
    program: Any, tmp_path: Path, encoding: str, message: str
) -> None:
    file = tmp_path / "text"
    file.write_bytes(TEXT.encode())
    ran = program("demo", file, "--encoding", encoding)
    assert (ran.code, ran.out) == (2, "")
    assert message in ran.err

"""Reads text files in any common encoding: Unicode with or without a byte-order mark, or older
ones, which are guessed."""

from __future__ import annotations

import codecs
import unicodedata
from pathlib import Path
from typing import NamedTuple

_BOMS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_UTF16 = ("utf_16_le", "utf_16_be")
_WINDOWS = ("cp1252", "cp1251", "cp1250", "cp1253", "cp1254", "koi8_r", "cp932", "gb18030")
_MAC = ("mac_roman", "mac_cyrillic", "mac_greek", "mac_latin2", "mac_turkish")


class Decoded(NamedTuple):
    """The text of a file. If its encoding was guessed, `warning` says so."""

    text: str
    warning: str | None = None


def decode_with_bom(content: bytes) -> str | None:
    """The decoded text, if `content` begins with a byte-order mark; else None."""
    for bom, encoding in _BOMS:
        if content.startswith(bom):
            try:
                return content.decode(encoding)
            except UnicodeDecodeError:
                return None
    return None


def read_text(file: Path, encoding: str | None = None) -> Decoded:
    """Read a text file. `encoding` is detected if it is not given.

    The text is normalised to NFC, because files from a Mac may have accents as separate characters.
    Raises `OSError`, `UnicodeError` if the file is not in `encoding`, `LookupError` if that is
    unknown.
    """
    content = file.read_bytes()
    decoded = _decode(content) if encoding is None else Decoded(content.decode(encoding))
    return decoded._replace(text=unicodedata.normalize("NFC", decoded.text))


def _decode(content: bytes) -> Decoded:
    text = decode_with_bom(content)
    if text is not None:
        return Decoded(text)
    if b"\0" in content:  # every second byte of English in UTF-16
        guessed = _guess(content, _UTF16)
        if guessed is not None:
            return guessed
    text = content.decode("utf-8", "replace")
    invalid = text.count("\ufffd") - content.count("\ufffd".encode())
    if invalid == 0:
        return Decoded(text)
    if len(text) - len(text.encode("ascii", "ignore")) > 2 * invalid:
        return Decoded(text, "has some bytes that are not UTF-8, which are skipped")
    # Old Macs end lines by a carriage return alone, and have encodings of their own.
    candidates = _MAC if b"\r" in content and b"\n" not in content else _WINDOWS
    first = candidates[0]
    fallback = Decoded(content.decode(first, "replace"), _guess_warning(first))
    return _guess(content, candidates) or fallback


def _guess(content: bytes, encodings: tuple[str, ...]) -> Decoded | None:
    """The most likely decoding, or None if none is plausible. In a tie, the earlier encoding
    wins."""
    from charset_normalizer import from_bytes  # takes a while to import

    best = min(
        from_bytes(content, cp_isolation=list(encodings)),
        key=lambda match: (
            round(match.chaos, 2),
            -round(match.coherence, 1),
            encodings.index(match.encoding),
        ),
        default=None,
    )
    return None if best is None else Decoded(str(best), _guess_warning(best.encoding))


def _guess_warning(encoding: str) -> str:
    return f"is not marked as Unicode and is read as {encoding}"

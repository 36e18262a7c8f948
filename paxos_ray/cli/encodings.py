"""Reads text files in any common encoding.

Supports Unicode with or without a byte-order mark, and guesses legacy encodings.
"""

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
    """A file's text, with a `warning` if its encoding was guessed."""

    text: str
    warning: str | None = None


def decode_with_bom(content: bytes) -> str | None:
    """Decode `content` if it starts with a byte-order mark; otherwise return None."""
    for bom, encoding in _BOMS:
        if content.startswith(bom):
            try:
                return content.decode(encoding)
            except UnicodeDecodeError:
                return None
    return None


def read_text(file: Path, encoding: str | None = None) -> Decoded:
    """Read a text file, detecting the `encoding` if it is not given.

    The text is normalized to NFC, because files from a Mac may store accents as separate
    characters.

    Raises:
        OSError: The file cannot be read.
        UnicodeError: The file is not in the given encoding.
        LookupError: The encoding is unknown.
    """
    content = file.read_bytes()
    decoded = _decode(content) if encoding is None else Decoded(content.decode(encoding))
    return decoded._replace(text=unicodedata.normalize("NFC", decoded.text))


def _decode(content: bytes) -> Decoded:
    text = decode_with_bom(content)
    if text is not None:
        return Decoded(text)
    if b"\0" in content:  # every other byte of English text in UTF-16 is zero
        guessed = _guess(content, _UTF16)
        if guessed is not None:
            return guessed
    text = content.decode("utf-8", "replace")
    invalid = text.count("\ufffd") - content.count("\ufffd".encode())
    if invalid == 0:
        return Decoded(text)
    if len(text) - len(text.encode("ascii", "ignore")) > 2 * invalid:
        return Decoded(text, "has some bytes that are not UTF-8, which are skipped")
    # Classic Macs end lines with a bare carriage return and use their own encodings.
    candidates = _MAC if b"\r" in content and b"\n" not in content else _WINDOWS
    first = candidates[0]
    fallback = Decoded(content.decode(first, "replace"), _guess_warning(first))
    return _guess(content, candidates) or fallback


def _guess(content: bytes, encodings: tuple[str, ...]) -> Decoded | None:
    """Return the most likely decoding, or None if none is plausible.

    Ties go to the earlier encoding.
    """
    from charset_normalizer import from_bytes  # slow to import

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

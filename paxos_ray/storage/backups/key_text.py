"""Finds age keys in a key file or an argument, and explains why the others cannot be used.

An explanation never quotes the text, because it may be a mistyped private key.
"""

import codecs
import re

PRIVATE_PREFIX = "AGE-SECRET-KEY-"

_NEW_KEY_ADVICE = (
    "Only age's X25519 keys are supported. To create one, use pyrage.x25519.Identity.generate()"
)

_ENCODING_MARKS = re.compile("[\0\ufeff\ufffd\udcfe\udcff]")
"""What remains of UTF-16 and byte order marks after a shell or another encoding has read them."""

_UNSUPPORTED = {
    r"^(AGE-SECRET-KEY-PQ-1|age1pq1)": "a post-quantum key, which pyrage cannot use",
    r"^(AGE-PLUGIN-|age1[\w.+-]{1,30}1\w{20})": "a plugin's key",
    r"^(-----BEGIN [A-Z ]*PRIVATE KEY|(sk-)?(ssh|ecdsa)-\S+ )": "an SSH key",
    r"^(-----BEGIN AGE ENCRYPTED|age-encryption\.org/)": (
        "a key that is protected by a passphrase, which `age -d` removes"
    ),
}


def decode_key_file(content: bytes) -> str:
    """Decode a key file. Windows PowerShell saves a command's output as UTF-16."""
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf_16 else "utf-8", errors="replace")


def key_lines(text: str) -> list[str]:
    """Return a key file's lines without comments or blanks."""
    lines = map(str.strip, _ENCODING_MARKS.sub("", text).splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def private_keys_in(text: str) -> list[str]:
    """Return the X25519 private keys in a key file, which may also contain other kinds."""
    return re.findall(rf"{PRIVATE_PREFIX}1\w*", "\n".join(key_lines(text)), re.IGNORECASE)


def unsupported_key_in(text: str) -> str | None:
    """Describe a kind of key that the text contains and that cannot be used, if there is one."""
    lines = "\n".join(key_lines(text))
    for pattern, kind in _UNSUPPORTED.items():
        if re.search(pattern, lines, re.IGNORECASE | re.MULTILINE):
            return f"{kind}. {_NEW_KEY_ADVICE}"
    return None


def looks_like_path(text: str) -> bool:
    """Return whether the text is probably a file's path rather than its content."""
    lines = key_lines(text)
    return len(lines) == 1 and any(character in lines[0] for character in "/.")


def looks_like_public_key(text: str) -> bool:
    """Return whether the text starts with an age public key."""
    return re.match(r"age1\w{50}", "\n".join(key_lines(text))) is not None

"""Keys are read as people save them, and an unusable key is explained but never quoted."""

import codecs
from pathlib import Path

import pyrage
import pytest

from paxos_ray import InvalidArgument, StorageError
from paxos_ray.storage.backups.encryption import PrivateKeys, parse_recipients
from tests.support.backup_files import new_key

KEY, OTHER_KEY = new_key(), new_key()
KEY_FILE = f"# Zoë's key\r\n# public key: {KEY.public}\r\n{KEY.private}\r\n"

DATA = "QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L"
POST_QUANTUM = f"AGE-SECRET-KEY-PQ-1{DATA}"
PLUGIN = f"AGE-PLUGIN-YUBIKEY-1{DATA}"
SSH = f"-----BEGIN OPENSSH PRIVATE KEY-----\n{DATA}\n-----END OPENSSH PRIVATE KEY-----"
ARMORED = f"-----BEGIN AGE ENCRYPTED FILE-----\n{DATA}\n-----END AGE ENCRYPTED FILE-----"

UNUSABLE = {
    "post-quantum": POST_QUANTUM,
    "plugin": PLUGIN,
    "SSH": SSH,
    "protected by a passphrase": ARMORED,
    "a public key": KEY.public,
}


@pytest.fixture
def keys_in(tmp_path):
    def keys_in(content):
        path = tmp_path / "key"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return PrivateKeys(path)

    return keys_in


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(KEY_FILE.encode("utf-16"), id="Windows PowerShell"),
        pytest.param(codecs.BOM_UTF16_BE + KEY_FILE.encode("utf-16-be"), id="big-endian"),
        pytest.param(KEY_FILE.encode("utf-16-le"), id="no byte order mark"),
        pytest.param(f"# 上海\n{KEY.private}".encode("utf-16"), id="a newline byte in a comment"),
        pytest.param(KEY_FILE.encode("utf-8-sig"), id="Notepad"),
        pytest.param(KEY_FILE.encode("cp1252"), id="ANSI"),
        pytest.param(f"Public key: {KEY.public}\n{KEY_FILE}", id="with standard error"),
        pytest.param(f"{POST_QUANTUM}\n{KEY_FILE}{PLUGIN}\n{SSH}\n", id="several kinds"),
        pytest.param(f"# {OTHER_KEY.private}\n{KEY_FILE}", id="commented out"),
    ],
)
def test_a_key_file_is_read(keys_in, content):
    assert list(keys_in(content).identities) == [KEY.public]


def test_joined_key_files_are_read(keys_in):
    content = KEY_FILE.encode("utf-8-sig") + OTHER_KEY.private.encode("utf-8-sig")
    assert set(keys_in(content).identities) == {KEY.public, OTHER_KEY.public}


def test_a_damaged_key_is_not_skipped(keys_in):
    with pytest.raises(InvalidArgument, match="mistyped"):
        _ = keys_in(f"{KEY_FILE}{OTHER_KEY.private[:-1]}").identities


@pytest.mark.parametrize("is_file", [False, True])
@pytest.mark.parametrize("cause", UNUSABLE)
def test_an_unusable_private_key_is_explained(keys_in, cause, is_file):
    text = UNUSABLE[cause]
    with pytest.raises((InvalidArgument, StorageError), match=cause) as caught:
        _ = (keys_in(text) if is_file else PrivateKeys(text)).identities
    assert DATA not in str(caught.value)


def test_a_key_file_with_a_passphrase_is_explained(keys_in):
    content = pyrage.passphrase.encrypt(KEY_FILE.encode(), "open sesame")
    with pytest.raises(InvalidArgument, match="protected by a passphrase"):
        _ = keys_in(content).identities


def test_a_passphrase_in_place_of_a_key_is_explained():
    with pytest.raises(StorageError, match="passphrase") as caught:
        _ = PrivateKeys("open sesame").identities
    assert "sesame" not in str(caught.value)


def test_a_path_in_a_key_file_is_explained(keys_in):
    with pytest.raises(InvalidArgument, match="a path"):
        _ = keys_in("/run/secrets/shop.key\n").identities


@pytest.mark.parametrize(
    ("cause", "value"),
    [
        ("post-quantum", f"age1pq1{DATA.lower()}"),
        ("plugin", f"age1yubikey1{DATA.lower()}"),
        ("SSH", f"ssh-ed25519 {DATA} ann@laptop"),
        ("SSH", SSH),
        ("a path", "shop.pub"),
        ("a path", "~/keys/shop"),
        ("a path", Path("recipients")),
        ("mistyped", f"age1{DATA.lower()}"),
    ],
)
def test_an_unusable_public_key_is_explained_and_never_skipped(cause, value):
    """Its owner would find out only when a restore fails."""
    for encrypt_to in value, [KEY.public, value]:
        with pytest.raises(InvalidArgument, match=cause) as caught:
            parse_recipients(encrypt_to)
        assert DATA not in str(caught.value).upper()


def test_a_shell_may_pass_a_utf_16_public_key():
    argument = f"{KEY.public}\r\n".encode("utf-16").replace(b"\0", b"")  # as `$(cat FILE)` does
    assert parse_recipients(argument.decode(errors="surrogateescape")) == (KEY.public,)

"""Emulators of Azure Blob Storage and Google Cloud Storage on the loopback interface.

Each yields the URL of an empty bucket, and gives this process access to objects only. Telemetry is
off, and credentials are explicit so that no client looks for a metadata server.
"""

import os
import re
import shutil
import subprocess
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from http.server import HTTPServer
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.extras import MUST
from tests.support.soon import until

_HOST = "127.0.0.1"
_ACCOUNT = "account"
_ACCOUNT_KEY = b64encode(b"open sesame").decode()


def _require(is_installed: object, name: str) -> None:
    if not is_installed:
        give_up = pytest.fail if os.environ.get(MUST) else pytest.skip
        give_up(f"needs {name}: run `.ci/run stores`")


@contextmanager
def running_azure(
    folder: Path, patch: pytest.MonkeyPatch, has_bucket: bool = True
) -> Iterator[str]:
    """Run Azurite, with a SAS token for one container."""
    _require(shutil.which("azurite-blob") and find_spec("adlfs"), "Azurite and adlfs")
    import fsspec.config
    from azure.storage.blob import BlobServiceClient, generate_container_sas

    command = ["azurite-blob", "--disableTelemetry", "--silent", "--skipApiVersionCheck"]
    command += ["--blobHost", _HOST, "--blobPort", "0"]
    environment = {"PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{_ACCOUNT}:{_ACCOUNT_KEY}"}
    log = folder / "server.log"
    with log.open("w") as output:
        server = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=output, stderr=output
        )
    try:
        listening = until(lambda: re.search(rf"{_HOST}:[1-9]\d+", log.read_text()), log.read_text)
        endpoint = f"http://{listening[0]}/{_ACCOUNT}"
        owner = {"account_name": _ACCOUNT, "account_key": _ACCOUNT_KEY}
        if has_bucket:
            with BlobServiceClient(endpoint, owner) as client:
                client.create_container("bucket")
        expiry = datetime.now(UTC) + timedelta(hours=1)
        token = generate_container_sas(
            container_name="bucket", permission="rwdl", expiry=expiry, **owner
        )
        connection = f"BlobEndpoint={endpoint};SharedAccessSignature={token}"
        patch.setitem(fsspec.config.conf, "abfs", {"connection_string": connection})
        yield "abfs://bucket"
    finally:
        server.kill()
        server.wait()


@contextmanager
def running_google(
    folder: Path, patch: pytest.MonkeyPatch, has_bucket: bool = True
) -> Iterator[str]:
    """Run gcp-storage-emulator, with the permissions of the role `objectAdmin`."""
    _require(find_spec("gcp_storage_emulator") and find_spec("gcsfs"), "gcsfs and its emulator")
    patch.setenv("GCSFS_NO_TELEMETRY", "true")
    patch.setenv("NO_GCE_CHECK", "true")
    patch.setenv("GCSFS_EXPERIMENTAL_ZB_HNS_SUPPORT", "false")  # the emulator has no gRPC
    import fsspec.config
    from gcp_storage_emulator.handlers.buckets import create_bucket
    from gcp_storage_emulator.server import RequestHandler
    from gcp_storage_emulator.storage import Storage

    class ObjectAdmin(RequestHandler):
        def do_GET(self):  # noqa: N802 - http.server's name
            # The emulator has no roles. This one is missing `storage.buckets.get`.
            if re.fullmatch(r"/storage/v1/b/[^/]+/?", urlsplit(self.path).path):
                self.send_error(HTTPStatus.FORBIDDEN)
            else:
                super().do_GET()

    storage = Storage(use_memory_fs=False, data_dir=str(folder))
    if has_bucket:
        create_bucket("bucket", storage)
    with HTTPServer((_HOST, 0), partial(ObjectAdmin, storage)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        options = {"token": "anon", "endpoint_url": f"http://{_HOST}:{server.server_port}"}
        patch.setitem(fsspec.config.conf, "gs", options)
        try:
            yield "gs://bucket"
        finally:
            server.shutdown()

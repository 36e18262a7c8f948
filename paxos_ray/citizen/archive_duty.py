"""Sets up a citizen's archiver. Every citizen has one, but only one is on duty."""

from datetime import timedelta
from functools import partial

from paxos_ray.citizen.archiver import Archiver
from paxos_ray.citizen.state import CitizenState
from paxos_ray.citizen.value_archiver import ValueArchiver, values_put_by
from paxos_ray.citizen.value_service import ValueService
from paxos_ray.storage.archives.layout import LOG, archiving_citizen
from paxos_ray.storage.archives.values import PieceSource
from paxos_ray.storage.archives.writer import ArchiveWriter, FileOptions
from paxos_ray.storage.backups.container import Container
from paxos_ray.storage.backups.encryption import Encryption
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.settings import CITIZEN, Settings
from paxos_ray.wire.signing import Credentials

_PIECE_TIMEOUT_S = 10.0  # for fetching a piece of a large value from another citizen


def start_archiver(url: str, state: CitizenState, large_values: ValueService) -> Archiver:
    """Start this citizen's archiver for the archive at `url`."""
    settings, republic = state.settings, state.identity.republic
    credentials = state.credentials.under(republic)
    other_voters = partial(_other_voters, state, credentials)
    encryption = None
    if settings.encrypt_to:
        encryption = Encryption(settings.encrypt_to, settings.naming_key)
    options = FileOptions(
        encryption,
        lambda: state.applied_log.replica.level,
        large_values.referenced,
        values_put_by,
        settings.keep_s,
    )
    archiver = Archiver(
        _create_writer(url, settings, republic, credentials, options),
        timedelta(seconds=settings.keep_s),
        state.lock,
        lambda: state.applied_log,
        partial(_is_on_duty, state),
        ValueArchiver(
            url, large_values.referenced, large_values.store.piece, other_voters, encryption
        ),
        state.state_file,
    )
    archiver.start()
    return archiver


def _is_on_duty(state: CitizenState) -> bool:
    """Return whether this citizen is responsible for writing the archive.

    Nothing is written until a coordinator has called, because the launch can still be aborted
    before then.
    """
    government = state.legislator.government
    if government is None or not state.legislator.stateful or not state.has_coordinator:
        return False
    return state.identity.id == archiving_citizen(government)


def _create_writer(
    url: str, settings: Settings, republic: str, credentials: Credentials, options: FileOptions
) -> ArchiveWriter:
    """Create the island's archive writer. Its files are signed like backups."""

    def check(file: Container) -> None:
        credentials.verify_pieces(LOG, file.signature, file.signed_parts())

    place = settings.launch, settings.archive_folder
    return ArchiveWriter(
        url, settings.island, republic, credentials.sign, check, *place, options=options
    )


def _other_voters(state: CitizenState, credentials: Credentials) -> list[PieceSource]:
    """Return one function per other voter that reads pieces of large values from it."""
    with state.lock:
        government = state.legislator.government
    voters = () if government is None else government.parliament
    others = [id for id in voters if id != state.identity.id]
    return [partial(_read_piece, state.settings.island, id, credentials) for id in others]


def _read_piece(
    island: str, id: str, credentials: Credentials, content: Content, number: int
) -> bytes | None:
    """Fetch a piece of a large value from another citizen.

    Returns None if that citizen does not have the piece or does not respond.
    """
    import ray
    from ray.exceptions import RayError

    from paxos_ray.transport.ray_calls import find_named
    from paxos_ray.transport.rpc import pack

    citizen = find_named(CITIZEN + id, island)
    if citizen is None:
        return None
    signed = pack(credentials, "read_piece", (tuple(content), number))
    try:
        piece: bytes | None = ray.get(citizen.read_piece.remote(signed), timeout=_PIECE_TIMEOUT_S)
    except RayError:
        return None
    return piece

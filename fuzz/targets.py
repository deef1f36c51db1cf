"""What is fuzzed: one function of bytes for each reader of what comes from outside.

A target returns, whatever the bytes. Reading may fail with the errors that its reader promises and
with no other; what was read must keep the laws that all who use it count on. A broken law is an
AssertionError. Targets are plain functions: the tests run them over the kept corpus without a
fuzzer.
"""

import atexit
import contextlib
import datetime
import os
import random
import tempfile
import zlib
from collections.abc import Callable
from functools import cache
from pathlib import Path

import msgspec
from cryptography import x509

from fuzz import seeds
from fuzz.streams import streams
from strew.agent.artifacts.retention.versions import VERSIONS_FILE, Versions
from strew.api.formats.problem import error_of_answer
from strew.api.formats.values import (
    PADDING_CHARS_MAX,
    CheckRequest,
    FetchRequest,
    NodeReport,
    PublishRequest,
    TokenRequest,
)
from strew.api.handlers.dialback import decode_probe, probe_datagram
from strew.api.handlers.files import part_asked_for
from strew.cli.terminal.text import columns_of, rendered
from strew.cli.views import transfer as transfer_text
from strew.client.output.text import clean
from strew.content import listing, paths
from strew.content.bitfield import Bitfield
from strew.content.chunker import params_for
from strew.content.digest import artifact_id_of
from strew.content.growing import batch_in
from strew.content.manifest import MAGIC_2, Manifest
from strew.content.name_patterns import parse_pattern
from strew.content.reference import Name, parse_address, parse_name, parse_reference
from strew.discovery.announce import protocol as announces
from strew.discovery.announce.patterns import follows
from strew.discovery.dht import bencode, krpc
from strew.discovery.gossip import protocol as gossip
from strew.errors import (
    ConfigurationError,
    DeniedError,
    DiskError,
    IntegrityError,
    NotFoundError,
    ProtocolError,
    StrewError,
    UsageError,
)
from strew.net.encryption.datagram_cipher import DATAGRAM_BYTES_MAX, DatagramCipher, DatagramFault
from strew.net.links.handshake import Handshake
from strew.packing import records
from strew.protocol import codec
from strew.protocol.publication import Publication
from strew.protocol_number import PROTOCOL
from strew.security.access.joining import ChallengeRequest, JoinRequest
from strew.security.access.tokens import Fault, is_token, parse_token
from strew.security.certificates.authority import Authority, request_of
from strew.security.certificates.identity import Certified
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.parsing import certified_by, certified_by_der
from strew.security.credentials import Credentials
from strew.security.fleet_key import FleetKey
from strew.security.trust import dsse
from strew.security.trust.anchors import PublicKey, parse_anchor
from strew.security.trust.keys import SigningKey, member_key, public_key_from_pem
from strew.security.trust.policy import Trust
from strew.security.trust_file import TRUST_FILE, TrustFile
from strew.security.vault import TOKENS_FILE, Vault
from strew.settings.config import load
from strew.settings.keys import KEYS
from strew.settings.quantity import parse_duration, parse_rate, parse_size
from strew.store.chunks.batches import ReaderKey, accept_batches
from strew.store.target import hidden
from strew.store.target.mark import Mark
from strew.telemetry import protocol as telemetries
from strew.telemetry import recording as recordings
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.recorder import MachineAddress, Recorder
from strew.telemetry.report import report_of
from strew.telemetry.view import BoardChange, BoardView
from strew.tracker.service import Tracker
from strew.tracker.sharing import messages as sharing
from strew.tracker.state.state import MemoryState
from strew.tracker.view.follower_file import FILE as FOLLOWERS_FILE
from strew.tracker.view.followers import Followers
from strew_experiments.sim.fleet import Machine
from strew_experiments.sim.like import like
from strew_experiments.sim.run import check

Target = Callable[[bytes], None]

KEY = FleetKey(b"the key of a fleet that is not.!")
NODE = "0" * 32
NONCE = b"n" * 32

MEMBER = member_key(KEY).public
KEYRING = Keyring(Authority.of_key(KEY).in_memory(Certified(NODE)))

READER = ReaderKey()

_PUBLICATION = msgspec.json.Decoder(Publication)
_PUBLICATIONS = msgspec.json.Decoder(list[Publication])
_NAMED = msgspec.json.Decoder(list[gossip.Named])
_CHANGE = msgspec.json.Decoder(BoardChange)

BOARD = msgspec.json.encode(seeds.board())
"""The board that changes are applied to."""

NOW = datetime.datetime(2026, 11, 28, tzinfo=datetime.UTC)

BITS_MAX = 1 << 12
"""More chunks take longer to look at and break no other rule."""


def frames(data: bytes) -> None:
    """Frames of the peer wire, however they are cut, and the messages in them."""
    whole = _frames_of([data])
    middle = len(data) // 2
    assert _frames_of([data[:middle], data[middle:]]) == whole
    for kind, body in whole:
        with contextlib.suppress(ProtocolError):
            message = codec.decode(kind, body)
            again = codec.encode(message)
            assert codec.decode(again[4], again[5:]) == message


def _frames_of(pieces: list[bytes]) -> list[tuple[int, bytes]]:
    reader = codec.FrameReader(codec.CONTROL_FRAME_BYTES_MAX)
    found: list[tuple[int, bytes]] = []
    with contextlib.suppress(ProtocolError):
        for piece in pieces:
            found += reader.feed(piece)
    return found


def chunk_header(data: bytes) -> None:
    """The header of a slice of a chunk."""
    raw = data[: codec.CHUNK_HEADER_BYTES].ljust(codec.CHUNK_HEADER_BYTES, b"\0")
    with contextlib.suppress(ProtocolError):
        header = codec.unpack_chunk_header(raw)
        assert header.slice_bytes >= 0
        assert header.offset + header.slice_bytes <= header.total <= codec.TOTAL_BYTES_MAX
        assert codec.unpack_chunk_header(codec.pack_chunk_header(header)) == header


def batches(data: bytes) -> None:
    """The payload of a frame of batches, and the same batches as if their reader signed them."""
    found = Manifest.provisional(seeds.GROWING, (), READER.public)
    with contextlib.suppress(ProtocolError):
        for signed in codec.decode_batches(memoryview(data)):
            with contextlib.suppress(ProtocolError):
                assert not accept_batches(found, [signed], ())
            with contextlib.suppress(ProtocolError, msgspec.DecodeError):
                accept_batches(found, [READER.sign(found, batch_in(signed))], ())
    assert min(found.lengths) > 0 and sum(found.lengths) == found.size_bytes
    for index, length_bytes in enumerate(found.lengths):
        assert sum(cut.length_bytes for cut in found.cuts(index)) in (0, length_bytes)


def packed_chunk(data: bytes) -> None:
    """A record, after two bytes with the length of its chunk. It is decoded by a node that has the
    base of a patch, and by one that has none."""
    length_bytes, packed = 1 + int.from_bytes(data[:2], "big"), data[2:]

    def read_base(source: records.BaseRange) -> records.Dictionary:
        assert records.BASE_BYTES_MIN <= source.length_bytes <= records.BASE_BYTES_MAX
        found = seeds.BASE[source.offset_bytes : source.offset_bytes + source.length_bytes]
        return records.dictionary_of(found) if len(found) == source.length_bytes else lack(source)

    def lack(source: records.BaseRange) -> records.Dictionary:
        raise NotFoundError(f"no base {source.base}")

    chunks = []
    for read in (read_base, lack):
        with contextlib.suppress(IntegrityError, NotFoundError):
            chunks.append(records.decode(packed, length_bytes, read))
    assert all(len(chunk) == length_bytes and chunk == chunks[0] for chunk in chunks)
    assert not chunks or len(chunks) == (1 if records.recipe_of(packed).base else 2)


def handshake(data: bytes) -> None:
    """The first bytes of a peer: the handshake succeeds only with a Hello of this protocol."""
    hello = codec.Hello(1, NODE, "e", "", "control", 1, "", NONCE)
    listener = Handshake(hello, lambda theirs: hello)
    with contextlib.suppress(StrewError):
        listener.feed(codec.PREFACE + data)
    assert not listener.done or (listener.peer and listener.peer.protocol == PROTOCOL)
    with contextlib.suppress(ProtocolError):
        decoded = codec.decode_hello(data)
        assert codec.decode_hello(codec.encode_hello(decoded)) == decoded


def rows(data: bytes) -> None:
    """The rows of another tracker, and the reports made of them."""
    with contextlib.suppress(ProtocolError):
        message = sharing.decode(data, sharing.Rows)
        tracker = Tracker(MemoryState(), KEYRING, lambda: 2e9, random.Random(1))
        tracker.exchange.may_be_tracker = lambda _: True
        session = tracker.exchange.receive(message, "10.0.0.2")
        tracker.exchange.receive(msgspec.structs.replace(message, session=session), "10.0.0.2")
        reports = [*tracker.fleet.nodes(), *tracker.fleet.away(returning=True)]
        msgspec.json.decode(msgspec.json.encode(reports), type=list[NodeReport])


def telemetry(data: bytes) -> None:
    """The telemetry of a node, and the recording made from it."""
    with contextlib.suppress(ProtocolError):
        found = telemetries.decode_telemetry(data)
        assert telemetries.decode_telemetry(telemetries.encode_telemetry(found)) == found
        for swarm in found.swarms:
            spread = Publication(
                reference="",
                artifact=swarm.artifact,
                version=1,
                size_bytes=10_000,
                chunk_count=swarm.chunk_count % BITS_MAX,
                published_s=0.0,
                name="",
            )
            recorder = Recorder(spread)
            with contextlib.suppress(ProtocolError):
                recorder.add(MachineAddress(found.node), found, swarm, 50.0)
            made = recorder.snapshot().recording()
            assert recordings.decode_recording(recordings.encode_recording(made)) == made
            report_of(made)


def recording(data: bytes) -> None:
    """A recorded transfer, from a file or a tracker."""
    with contextlib.suppress(ProtocolError):
        found = recordings.decode_recording(data)
        assert recordings.decode_recording(recordings.encode_recording(found)) == found
        report_of(found)
        with contextlib.suppress(UsageError):
            terms, scenario = like(found, 1)
            check(terms)
            if terms.nodes <= BITS_MAX:
                scenario.bound(terms, [Machine() for _ in range(terms.nodes)])


def bitfield(data: bytes) -> None:
    """The chunks that a peer claims; it does not choose the size of the artifact."""
    size = int.from_bytes(data[:3], "big") % BITS_MAX
    with contextlib.suppress(ProtocolError, IntegrityError):
        found = Bitfield.from_wire(data[3:], size)
        assert all(0 <= index < size for index in found)
        assert Bitfield.from_wire(found.to_wire(), size) == found


def manifest(data: bytes) -> None:
    """Exact bytes of a manifest."""
    with contextlib.suppress(IntegrityError):
        found = Manifest.parse(data)
        assert found.id == artifact_id_of(data) and found.raw == data
        assert sum(found.lengths) == found.size_bytes
        assert not paths.broken_name_rule(found.name)
        assert len({paths.folded(entry.path) for entry in found.entries}) == len(found.entries)
        for entry in found.entries:
            assert not os.path.isabs(entry.path) and ".." not in entry.path.split("/")
            if entry.kind == "link":
                folder = os.path.dirname(entry.path)
                inside = os.path.normpath(os.path.join("/root", folder, entry.target))
                assert os.path.commonpath(["/root", inside]) == "/root"
        for index in range(min(found.chunk_count, 64)):
            assert sum(s.length_bytes for s in found.spans(index)) == found.length(index)
            assert found.is_provisional or len(found.digest(index)) == 32


def entries(data: bytes) -> None:
    """A block of entries of a manifest of format 2, as it is before it is compressed; its number of
    entries and their size are before it."""
    try:
        count, size_bytes, first, columns = msgspec.msgpack.decode(data)
        packed = zlib.compress(columns)
    except (msgspec.DecodeError, TypeError, ValueError, RecursionError):
        return
    chunks = [size_bytes] if type(size_bytes) is int and 0 < size_bytes < 1 << 32 else []
    body = {
        "name": "app",
        "tree": True,
        "size_bytes": size_bytes,
        "params": params_for(0),
        "root": next(listing.pack([listing.Entry("app", "dir", 0o755)])),
        "blocks": [[first, count, size_bytes, packed]],
        "lengths": b"".join(length.to_bytes(4, "little") for length in chunks),
        "digests": bytes(32 * len(chunks)),
    }
    with contextlib.suppress(IntegrityError):
        found = Manifest.parse(MAGIC_2 + msgspec.msgpack.encode(body))
        assert len([*found.entries]) == count
        assert (
            sum(entry.data_bytes for entry in found.entries if entry.kind == "file") == size_bytes
        )
        for index, entry in enumerate(found.entries):
            assert found.find(entry.path) == index
            assert not os.path.isabs(entry.path) and ".." not in entry.path.split("/")
        assert sum(span.length_bytes for span in found.spans_of(0, size_bytes)) == size_bytes


def datagram(data: bytes) -> None:
    """A decrypted datagram of gossip."""
    with contextlib.suppress(ProtocolError):
        message = gossip.decode(data)
        assert gossip.decode(gossip.encode(message)) == message


def exchange(data: bytes) -> None:
    """A body of an exchange between two members."""
    with contextlib.suppress(ProtocolError):
        message = gossip.decode_exchange(data)
        assert gossip.decode_exchange(gossip.encode(message)) == message


def sealed(data: bytes) -> None:
    """A raw datagram: without the shared key it is never accepted."""
    assert isinstance(DatagramCipher(KEY).open(data, 0.0), DatagramFault)


def bearer(data: bytes) -> None:
    """A bearer token, and the token in an address: none is accepted that nobody has made."""
    text, credentials = data.decode("utf-8", "surrogateescape"), Credentials(KEYRING)
    assert isinstance(credentials.bearer(text), Fault)
    assert isinstance(credentials.address(text, seeds.ARTIFACT, lambda _: 0.0), Fault)


def table(data: bytes) -> None:
    """A message of the hash table, and the bencoding below it."""
    with contextlib.suppress(ProtocolError):
        value = bencode.decode(data)
        assert bencode.decode(bencode.encode(value)) == value
    with contextlib.suppress(ProtocolError):
        message = krpc.decode(data)
        if isinstance(message, krpc.MESSAGES) and len(data) < krpc.BYTES_OUT_MAX // 2:
            assert krpc.decode(krpc.encode(message)) == message


def announce(data: bytes) -> None:
    """The announce of a node."""
    with contextlib.suppress(ProtocolError):
        message = announces.decode_announce(data)
        assert announces.decode_announce(announces.encode(message)) == message
        for pattern in message.follows:
            follows((pattern,), "app:1")


def handout(data: bytes) -> None:
    """A tracker's response to an announce, and its errors."""
    with contextlib.suppress(ProtocolError):
        message = announces.decode_handout(data)
        assert announces.decode_handout(announces.encode(message)) == message
    error = error_of_answer(400, data, whence="a tracker")
    assert error.message.isprintable() and "\n" not in str(error)


def publication(data: bytes) -> None:
    """The record of a name from another machine: without the key it is never trusted."""
    with contextlib.suppress(ProtocolError):
        record = announces.decoded(data, _PUBLICATION, "publication")
        assert Trust(member=MEMBER).refusal(record) is not None


def envelope(data: bytes) -> None:
    """A signed envelope in the form that other tools read."""
    with contextlib.suppress(IntegrityError):
        found = dsse.open_envelope(data)
        again = dsse.envelope(found.kind, found.payload, found.signatures)
        assert dsse.open_envelope(again) == found
        for signature in found.signatures:
            assert not dsse.holds(signature, MEMBER, found.kind, found.payload)


def keys(data: bytes) -> None:
    """Keys and tokens as text, and key files."""
    text = data.decode("utf-8", "surrogateescape")
    with contextlib.suppress(UsageError):
        assert PublicKey.parse(text).text == text
    with contextlib.suppress(UsageError):
        assert is_token(parse_token(text))
    with contextlib.suppress(UsageError):
        public_key_from_pem(data)
    with contextlib.suppress(ConfigurationError):
        SigningKey.from_pem(data)
    with contextlib.suppress(UsageError, ConfigurationError):
        parse_anchor(text)


def certificate(data: bytes) -> None:
    """A peer's certificate in DER, and the identity in it."""
    with contextlib.suppress(DeniedError):
        found = certified_by_der(data)
        assert found.owns(found.peer_id())


def certificate_request(data: bytes) -> None:
    """A certificate request, and a private key for making one."""
    authority, current = _authority()
    with contextlib.suppress(UsageError):
        renewed = x509.load_pem_x509_certificate(authority.renew(data, current, NOW))
        assert certified_by(renewed) == certified_by(current)
    with contextlib.suppress(ConfigurationError):
        x509.load_pem_x509_csr(request_of(data))


@cache
def _authority() -> tuple[Authority, x509.Certificate]:
    """An authority, and a certificate that it issued."""
    with tempfile.TemporaryDirectory() as folder:
        authority = Authority.make(Path(folder), "fuzz", NOW)
    issued = authority.issue("node", ("127.0.0.1",), NOW)
    return authority, x509.load_pem_x509_certificate(issued.certificate)


def ranges(data: bytes) -> None:
    """A Range header, of a file whose size it does not choose."""
    size_bytes = int.from_bytes(data[:5], "big")
    part = part_asked_for(data[5:].decode("utf-8", "surrogateescape"), size_bytes)
    assert part is None or part.empty or 0 <= part.first < part.end <= size_bytes


def references(data: bytes) -> None:
    """What people type to name things."""
    text = data.decode("utf-8", "surrogateescape")
    with contextlib.suppress(UsageError):
        found = parse_reference(text)
        assert parse_reference(str(found)) == found
    with contextlib.suppress(UsageError):
        name = parse_name(text)
        assert str(name) == text and ".." not in text
        assert isinstance(name, Name) and text.isascii() and text.isprintable()
    with contextlib.suppress(UsageError):
        address = parse_address(text, port_min=0)
        assert parse_address(str(address), port_min=0) == address
    with contextlib.suppress(UsageError):
        follows((parse_pattern(text),), "app:1")


def probe(data: bytes) -> None:
    """A request for a port check."""
    with contextlib.suppress(ProtocolError):
        body = decode_probe(data)
        assert body.port is None or 0 < body.port < 65536
        assert len(body.padding) <= PADDING_CHARS_MAX
        assert len(probe_datagram(body.nonce)) == DATAGRAM_BYTES_MAX


def quantities(data: bytes) -> None:
    """Numbers with units, and the text of every setting."""
    text = data.decode("utf-8", "surrogateescape")
    for parse in (parse_size, parse_rate, parse_duration):
        with contextlib.suppress(UsageError):
            value = parse(text)
            assert value is None or value >= 0
    for setting in KEYS.values():
        if not setting.secret:
            with contextlib.suppress(UsageError, ConfigurationError):
                setting.read(text)


def board_change(data: bytes) -> None:
    """A change of a board from a tracker, and how a terminal shows it."""
    watched = BoardCopy(msgspec.json.decode(BOARD, type=BoardView))
    count, columns = len(watched.machines), watched.columns
    with contextlib.suppress(msgspec.DecodeError, RecursionError, UnicodeDecodeError):
        change = _CHANGE.decode(data)
        with contextlib.suppress(ProtocolError):
            watched.apply(1, change)
    assert len(watched.machines) >= count
    assert all(len(row.cells) == columns for row in watched.machines[:count])
    for line in (
        *transfer_text.block(watched, "app:1", 79, 60),
        transfer_text.line(watched, "app:1"),
    ):
        text = rendered(line, 79, colour=False)
        assert columns_of(text) <= 79 and text.isprintable()


REQUESTS = [
    msgspec.json.Decoder(kind)
    for kind in (
        ChallengeRequest,
        CheckRequest,
        FetchRequest,
        JoinRequest,
        PublishRequest,
        TokenRequest,
    )
]


def request(data: bytes) -> None:
    """The body of a request, of every kind: what was read can be written and read again."""
    for decoder in REQUESTS:
        with contextlib.suppress(ProtocolError):
            body = announces.decoded(data, decoder, "request")
            assert decoder.decode(msgspec.json.encode(body)) == body


def names(data: bytes) -> None:
    """A list of names, from a file or another process: those that are left can be shown anywhere,
    and typed."""
    for decoder in (_NAMED, _PUBLICATIONS):
        with contextlib.suppress(ProtocolError):
            for found in announces.decoded(data, decoder, "list of names"):
                record = found.publication if isinstance(found, gossip.Named) else found
                assert str(parse_name(record.reference)) == record.reference
                assert record.name == clean(record.name) and "/" not in record.name


@cache
def _folder() -> Path:
    """The folder for all inputs of this process; it is removed at the exit."""
    made = tempfile.TemporaryDirectory(prefix="strew-fuzz-")
    atexit.register(made.cleanup)
    return Path(made.name)


def data_file(data: bytes) -> None:
    """Each file of a data folder that people or older versions may have written."""
    folder = _folder()
    for name in (TRUST_FILE, TOKENS_FILE, VERSIONS_FILE, FOLLOWERS_FILE):
        (folder / name).write_bytes(data)
    Versions(folder, 1, None).known()
    Followers(folder, lambda: 0.0).returning_s(("app:1",))
    for read in (TrustFile(folder).read, lambda: Vault(folder).records()):
        try:
            read()
        except (ConfigurationError, DiskError) as error:
            assert "\n" not in str(error)


def mark(data: bytes) -> None:
    """The mark of a file, written by anybody: it never makes a user's file strew's."""
    folder = _folder()
    path = folder / "marked"
    path.write_bytes(b"a person's")
    status = path.stat()
    beside = folder / hidden.of_inode(path.name, status.st_ino, hidden.MARK)
    beside.write_bytes(data)
    folder_fd = os.open(folder, os.O_RDONLY)
    try:
        found = Mark.read(folder_fd, path.name, path.name)
        assert found is None or not found.has_file("", status)
    finally:
        os.close(folder_fd)
        beside.unlink()


_SETTINGS = Path(tempfile.gettempdir()) / f"strew-fuzz-{os.getpid()}.toml"


def settings(data: bytes) -> None:
    """A settings file."""
    _SETTINGS.write_bytes(data)
    try:
        load({}, environ={}, config_path=_SETTINGS)
    except ConfigurationError as error:
        assert "\n" not in str(error)
    finally:
        _SETTINGS.unlink()


TARGETS: dict[str, Target] = {
    target.__name__.replace("_", "-"): target
    for target in (
        announce,
        bitfield,
        board_change,
        certificate,
        certificate_request,
        chunk_header,
        batches,
        data_file,
        datagram,
        entries,
        envelope,
        exchange,
        frames,
        handout,
        handshake,
        keys,
        manifest,
        mark,
        names,
        packed_chunk,
        probe,
        publication,
        quantities,
        ranges,
        recording,
        references,
        request,
        rows,
        sealed,
        settings,
        bearer,
        streams,
        table,
        telemetry,
    )
}

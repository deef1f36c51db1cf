"""The seeds of the fuzzer: valid input of every kind, made by strew's own encoders."""

import datetime
import random
import zlib

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from strew.api.formats.problem import Problem
from strew.api.formats.values import (
    CheckRequest,
    FetchRequest,
    ProbeRequest,
    PublishRequest,
    TokenRequest,
)
from strew.content.bitfield import Bitfield
from strew.content.chunker import params_for
from strew.content.digest import ArtifactId, digest_of
from strew.content.growing import Batch, Cut
from strew.content.listing import Entry, Owner, pack
from strew.content.manifest import Manifest
from strew.discovery.announce import protocol as announces
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.protocol import Peer
from strew.discovery.dht import krpc
from strew.discovery.dht.contact import Contact, Key, NodeId
from strew.discovery.gossip import protocol as gossip
from strew.packing import records
from strew.protocol import codec, streams
from strew.protocol.gateways import Enrol, Gateway
from strew.protocol.messages import Have, Join, PeerId, PlanMember, Request, swarm_key_of
from strew.protocol.packing import Form, OfferedBase, Unpacks
from strew.protocol.publication import Publication
from strew.security.certificates.authority import request_of
from strew.security.certificates.identity import NODE_URI
from strew.security.trust import dsse
from strew.security.trust.keys import SigningKey
from strew.security.trust.record import signed
from strew.telemetry.protocol import (
    LinkTelemetry,
    SwarmTelemetry,
    Telemetry,
    Timeline,
    encode_telemetry,
)
from strew.telemetry.recorder import MachineAddress, Recorder
from strew.telemetry.recording import encode_recording
from strew.telemetry.series import Rates
from strew.telemetry.view import BoardChange, BoardView, MachineRow, RarestChunk, Totals
from strew.tracker.sharing import messages as sharing
from strew.tracker.sharing.shared_nodes import SharedNode
from strew.tracker.view.known_follower import KnownFollower

NOW = datetime.datetime(2026, 11, 28, tzinfo=datetime.UTC)
SIGNING = SigningKey(b"seed of a key that nobody trusts")
ARTIFACT = ArtifactId("blake3:" + "7" * 64)
SWARM = swarm_key_of(ARTIFACT)
NODE = PeerId("a" * 32)
OTHER = PeerId("b" * 32)
PUBLICATION = Publication(
    reference="app:1.0",
    artifact=ARTIFACT,
    version=1_795_404_249_586,
    size_bytes=300,
    chunk_count=2,
    published_s=1.5,
    name="app.bin",
)
TAKEN_BACK = withdrawal_of(PUBLICATION, PUBLICATION.version, 1.5)
ODD = msgspec.structs.replace(PUBLICATION, reference="$(id)\x1b[2J:1", name="two\nlines")
MEMBER = gossip.Member(NODE, "10.0.0.1", 7301, "rack-1", ("app:*",), 1_795_404_249_586)
NAMED = gossip.Named(PUBLICATION, (gossip.Holder(OTHER, "10.0.0.2", 7301),))
HELD = gossip.Held(NODE, SWARM, 1, 2, b"12345678", 3)
SUMS = tuple(range(gossip.BUCKETS))
BASE = b"".join(b"line %d of the version before\n" % number for number in range(40))
"""The content that patches refer to."""


GROWING = Entry("file", "file", 0o644, 300_000)


def batches() -> list[bytes]:
    """The batches of the three chunks of `GROWING`, without a valid signature."""
    cuts = Cut(50_000, bytes(32)), Cut(50_000, bytes(range(32)))
    found = Batch(1, 100_000, (cuts, cuts)), Batch(0, 0, (cuts,))
    return [msgspec.msgpack.encode([bytes(96) + msgspec.msgpack.encode(each) for each in found])]


def board() -> BoardView:
    """A board of two machines, one of which lags."""
    return BoardView(
        event_id=0,
        now_s=2.0,
        published_unix_s=1.5,
        artifact=ARTIFACT,
        references=["app:1.0"],
        name="app.bin",
        size_bytes=300,
        chunk_count=2,
        columns=2,
        progress=_progress(),
        zones=["", "rack-1"],
        machines=[_machine(NODE, 0), _machine(OTHER, 1)],
        times_s=[],
        previous=None,
        rates=Rates([1.0], [100.0], [50.0], [[100.0], [0.0]]),
        flows=[],
    )


def _progress() -> Totals:
    return Totals(
        total=2,
        done=0,
        failed=0,
        paused=0,
        fetching=2,
        waiting=0,
        done_bytes=300,
        total_bytes=600,
        eta_s=3.0,
        rate_bytes_per_s=100.0,
        origin_rate_bytes_per_s=50.0,
        origin_sent_ratio=1.0,
        peer_share=0.5,
        duplicate_ratio=0.1,
        line_seconds=3.0,
        bound_seconds=4.5,
        link_bytes_per_s=100.0,
        link_from="measured",
        ratio_now=1.1,
        ratio_end=None,
        rarest=RarestChunk(1, 1, 0),
        over=False,
    )


def _machine(peer: PeerId, zone_index: int) -> MachineRow:
    return MachineRow(
        id=peer,
        host="10.0.0.1",
        port=7301,
        zone_index=zone_index,
        state="fetching",
        is_origin=False,
        follows=True,
        have_chunks=1,
        received_bytes_per_s=50.0,
        sent_bytes_per_s=0.0,
        done_s=None,
        silent_s=0.5,
        cause="slow-up" if zone_index else "",
        why="its uplink is slow" if zone_index else "",
        remedy="",
        received_bytes=150,
        received_origin_bytes=0,
        reused_bytes=0,
        sent_bytes=0,
        duplicate_bytes=0,
        neighbours=1,
        cells="(;",
    )


def _changes() -> list[BoardChange]:
    progress = _progress()
    return [
        BoardChange(
            artifact=ARTIFACT,
            now_s=3.0,
            progress=progress,
            zones=["", "rack-1", "rack-2"],
            joined=[_machine(PeerId("c" * 32), 2)],
            machines=[(0, {"state": "seeding", "done_s": 2.5}), (1, {"cause": "stalled"})],
            cells=[(0, 0, "99")],
            times_s=[2.5],
            rates=(2.0, 100.0, 0.0, [50.0, 50.0]),
            flows=[(0, 1, 150)],
        ),
        BoardChange(artifact=ARTIFACT, now_s=4.0, progress=progress, machines=[(7, {"host": "x"})]),
    ]


def _entries() -> list[bytes]:
    """Blocks of manifests of format 2; the last ones contradict themselves."""
    block = next(
        pack(
            [
                Entry("a", "dir", 0o755, time_ns=1),
                Entry("a/b", "file", 0o644, 9, extents=((0, 2), (5, 1)), owner=Owner(0, 7, "root")),
                Entry("c", "file", 0o4755, 4, attributes={"user.a": b"\0"}),
                Entry("d", "link", 0o777, target="/a"),
                Entry("e", "hard", 0o644, target="c"),
            ]
        )
    )
    columns = zlib.decompress(block.packed)
    numbers = ((5, 7), (-1, 7), (1 << 40, 7), (5, -7), (5, (1 << 64) - 1))
    found = [msgspec.msgpack.encode((count, size, b"a", columns)) for count, size in numbers]
    large = msgspec.msgpack.decode(columns) | {"sizes_bytes": b"\xff" * 40}
    return [*found, msgspec.msgpack.encode((5, 1 << 42, b"a", msgspec.msgpack.encode(large)))]


def _manifests() -> list[bytes]:
    content = b"x" * 300
    tree = Manifest.build(
        name="app",
        is_tree=True,
        mode=0o755,
        entries=[
            Entry("bin", "dir", 0o755),
            Entry("bin/tool", "file", 0o755, 100),
            Entry("link", "link", 0o777, 0, "bin/tool"),
            Entry("zz", "file", 0o644, 200),
        ],
        params=params_for(300),
        lengths=[150, 150],
        digests=digest_of(content[:150]) * 2,
    )
    empty = Manifest.build(
        name="empty",
        is_tree=False,
        mode=0o644,
        entries=[Entry("empty", "file", 0o644)],
        params=params_for(0),
        lengths=[],
        digests=b"",
    )
    return [tree.raw, empty.raw]


def _frames() -> list[bytes]:
    have = Bitfield(9, 0b101)
    messages = (
        Join(SWARM, ARTIFACT, have.to_wire(), 9),
        Have(SWARM, [1, 2, 3]),
        Request(SWARM, 5),
        streams.Route(
            SWARM, 0, 1, 1, NODE, False, have.to_wire(), 1 << 16, [PlanMember(NODE, "h", 1)], [1]
        ),
        streams.Unroute(SWARM, 1),
        streams.Subscribe(SWARM, have.to_wire(), have.to_wire()),
        streams.Unsubscribe(SWARM, 0, 1, 2),
        streams.Report(SWARM, 0, 1, NODE, streams.Finding.GONE, (NODE,)),
        Gateway(SWARM, 1, False, NODE),
        Enrol(SWARM, [(PlanMember(NODE, "", 0), "eu/fra")]),
        Unpacks(SWARM, (OfferedBase(7, ARTIFACT),), frozenset((1, 4)), 1000),
    )
    frames = [codec.encode(message) for message in messages]
    return [*frames, b"".join(frames)]


def _records() -> list[bytes]:
    """Records of each method and number of planes, after the length of their chunk less one."""
    source = records.BaseRange(7, 100, 301)
    old = BASE[source.offset_bytes : source.offset_bytes + source.length_bytes]
    chunk = old.replace(b"9", b"x")
    methods = (
        (records.Method.COMPRESSED, None, chunk, b""),
        (records.Method.DICTIONARY, source, chunk, old),
        (records.Method.XOR, source, records.xor(chunk, old), b""),
    )
    found = []
    for method, base, data, dictionary in methods:
        for planes in records.PLANES:
            compressor = records.compressor_for({}, dictionary)
            record = records.encode(data, records.Recipe(method, planes, base), compressor)
            assert records.decode(record, len(chunk), lambda _: records.dictionary_of(old)) == chunk
            found.append((len(chunk) - 1).to_bytes(2, "big") + record)
    return found


def _table() -> list[bytes]:
    me, key = NodeId(5), Key(7)
    contacts = (Contact(NodeId(9), "10.0.0.9", 6881),)
    messages = (
        krpc.Ping(b"aa", sender=me),
        krpc.FindNode(b"ab", 3, sender=me),
        krpc.GetPeers(b"ac", key, sender=me),
        krpc.AnnouncePeer(b"ad", key, 6881, b"token", sender=me),
        krpc.Answer(b"ae", me, contacts, (("10.0.0.7", 6881),), b"token", 6881),
        krpc.Failure(b"af", 204, "no"),
    )
    return [krpc.encode(message) for message in messages]


def _certified() -> tuple[bytes, bytes]:
    """A certificate (DER) and a request for one (PEM), by keys that are always the same."""
    key = ec.derive_private_key(0x5EED, ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "node")])
    made = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(NOW)
        .not_valid_after(NOW + datetime.timedelta(days=7))
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(NODE_URI + NODE)]),
            critical=False,
        )
        .sign(key, hashes.SHA256())
    )
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return made.public_bytes(Encoding.DER), request_of(pem)


def _rows() -> bytes:
    """The message of a tracker with a node and an absent machine."""
    node = SharedNode(Peer(NODE, "10.0.0.1", 7301, ""), ("app:*",), (), (ARTIFACT,), 1, 2.0, 3.0)
    gone = sharing.Absence(OTHER, KnownFollower("10.0.0.3", 7301, ("app:*",), heard_s=4.0))
    rows = sharing.Rows(sender=NODE, port=7300, run="a", number=1, date_s=5.0, steady_s=1.0)
    return sharing.encode(msgspec.structs.replace(rows, nodes=(node,), absent=(gone,)))


def _telemetry() -> tuple[Telemetry, bytes]:
    """The telemetry of a node that is done, and the recording made from it."""
    swarm = SwarmTelemetry(
        artifact=ARTIFACT,
        have=Bitfield.full(9).to_wire(),
        chunk_count=9,
        sources="123412341",
        received_near_bytes=300,
        up=(0.5, 0.5, 0.0, 0.0),
        elapsed_s=2.0,
        timeline=Timeline(
            width_s=0.5,
            elapsed_s=1.0,
            received_bytes=(100, 200),
            down_ticks=((), (5000, 2000), (0, 3000)),
            up_ticks=((0, 5000), (5000,)),
        ),
    )
    links = (LinkTelemetry(OTHER, 1, 2),)
    telemetry = Telemetry(node=NODE, at_s=5.0, swarms=(swarm,), links=links)
    recorder = Recorder(msgspec.structs.replace(PUBLICATION, chunk_count=9))
    recorder.add(MachineAddress(NODE, "10.0.0.1", 7301, "rack-1"), telemetry, swarm, 5.0)
    return telemetry, encode_recording(recorder.snapshot().recording())


def seeds() -> dict[str, list[bytes]]:
    """Valid inputs for each target."""
    tokens = ("s.1798000000." + "0" * 64, f"{'0' * 16}.{'A' * 43}")
    announce = announces.Announce(
        node=NODE,
        port=7301,
        zone="rack-1",
        follows=("app:*",),
        holdings=(
            announces.Holding(artifact=ARTIFACT, have_chunks=1, chunk_count=2, state="fetching"),
        ),
        wants=(ARTIFACT,),
        seen=5,
    )
    handout = announces.Handout(
        lease_s=30.0,
        interval_s=10.0,
        seen=7,
        peers={ARTIFACT: (announces.Peer(OTHER, "10.0.0.2", 7301),)},
        publications=(PUBLICATION,),
        manifests={ARTIFACT: b"strewm"},
    )
    problem = Problem(type="urn:strew:usage", title="Bad", status=400, detail="no", code="usage")
    hello = codec.Hello(1, NODE, "e1", "5e", "control", 7301, "rack-1", b"n" * 32)
    header = codec.ChunkHeader(codec.TYPE_CHUNK, SWARM, 1, 0, 150, 1, 150)
    packed = header._replace(form=Form.RECORD | Form.PATCH_TRIED)
    certificate, request = _certified()
    telemetry, recording = _telemetry()
    gossiped = (
        gossip.Ping(MEMBER, 7, (MEMBER, NAMED, HELD)),
        gossip.PingRequest(MEMBER, 8, OTHER),
        gossip.Ack(MEMBER, 9, OTHER),
        gossip.Tidings(MEMBER, (HELD,)),
    )
    exchanged = (
        gossip.Summary(MEMBER, SUMS, SUMS, SUMS),
        gossip.Differences(MEMBER, {1: b"8" * 8}, {}, {}),
        gossip.Entries(MEMBER, (MEMBER, NAMED, HELD), b"8" * 16),
        gossip.Entries(MEMBER, (gossip.Named(TAKEN_BACK), gossip.Named(ODD), HELD)),
    )
    return {
        "announce": [announces.encode(announce)],
        "board-change": [msgspec.json.encode(change) for change in _changes()],
        "bitfield": [b"\0\0\x09" + Bitfield(9, 0b101).to_wire(), b"\0\x20\0" + b"\x01"],
        "certificate": [certificate],
        "certificate-request": [request, SIGNING.pem],
        "batches": batches(),
        "chunk-header": [codec.pack_chunk_header(header), codec.pack_chunk_header(packed)],
        "data-file": [
            b'{"form":1,"trusted":[{"key":"%s","pattern":"app:*"}],"revoked":["%s"]}'
            % (SIGNING.public.text.encode(), SIGNING.public.id.encode()),
            b'{"version":1,"tokens":[]}',
            b'{"app":[[5,1.5,"%s"]]}' % ARTIFACT.encode(),
            b'{"%s":["app:*"]}' % NODE.encode(),
        ],
        "datagram": [gossip.encode(message) for message in gossiped],
        "envelope": [
            dsse.envelope(kind, b"payload", (dsse.sign(SIGNING, kind, b"payload"),))
            for kind in (dsse.NAME_TYPE, dsse.MANIFEST_TYPE)
        ],
        "exchange": [gossip.encode(message) for message in exchanged],
        "frames": _frames(),
        "handout": [announces.encode(handout), msgspec.json.encode(problem)],
        "handshake": [
            codec.encode_hello(hello),
            codec.frame(codec.TYPE_HELLO, codec.encode_hello(hello)),
        ],
        "keys": [
            SIGNING.public.text.encode(),
            SIGNING.public.text.encode() + b"=app:*",
            SIGNING.pem,
            b"0123456789abcdef." + b"A" * 43,
        ],
        "entries": _entries(),
        "manifest": _manifests(),
        "mark": [b"strew\x01", b"strew\x01" + bytes(range(16))],
        "names": [
            msgspec.json.encode([PUBLICATION, TAKEN_BACK, ODD]),
            msgspec.json.encode([NAMED, gossip.Named(ODD)]),
        ],
        "packed-chunk": _records(),
        "probe": [
            msgspec.json.encode(ProbeRequest(port=7301, nonce="0123456789abcdef", padding="x" * 9)),
        ],
        "publication": [
            msgspec.json.encode(PUBLICATION),
            msgspec.json.encode(signed(PUBLICATION, (SIGNING,), 2e9)),
            msgspec.json.encode(TAKEN_BACK),
        ],
        "quantities": [b"100M", b"1.5 Gbit", b"10m30s", b"unlimited", b"127.0.0.1:7300", b"app:*"],
        "bearer": [token.encode() for token in tokens],
        "ranges": [b"\0\0\0\x01\0bytes=" + rest for rest in (b"0-9", b"5-", b"-7", b"0-1,4-5")],
        "recording": [recording],
        "references": [
            b"app:1.0",
            b"team/app:v1",
            ARTIFACT.encode(),
            b"strew://[::1]:7300/app:1",
            b"host.example:7300",
        ],
        "request": [
            msgspec.json.encode(body)
            for body in (
                CheckRequest((SIGNING.public.id,), (bytes(32),)),
                PublishRequest(ARTIFACT, record=signed(PUBLICATION, (SIGNING,), 2e9)),
                FetchRequest(ARTIFACT, (("10.0.0.2", 7301),)),
                TokenRequest("publish", scope="app:*"),
            )
        ],
        "rows": [_rows()],
        "sealed": [b"\x21" + bytes(100)],
        "settings": [
            b"rate-up = '10M'\nfollow = ['app:*']\nlisten = '127.0.0.1:0'\n",
            b"zone = 'a'\nzone = 'b'\n",
            b"neighbours = 50\n",
            "\ufeffzone = 'a'\r\n".encode("utf-16-le"),
        ],
        "streams": [bytes([seed]) + random.Random(seed).randbytes(400) for seed in range(8)],
        "table": _table(),
        "telemetry": [encode_telemetry(telemetry)],
    }

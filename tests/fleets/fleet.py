"""The fleet of a seeded run: it keeps the records of the run, and the verdicts of its checkers."""

import http.client
import ssl
from collections import Counter
from collections.abc import Callable

from strew.security.certificates.own import files_in
from tests.fleets.contents import Reader
from tests.fleets.records import Records, Violation
from tests.fleets.scenarios import GUEST
from tests.support.virtual_fleet import COMMAND_MAX_S, Command, Member, Shape, VirtualFleet
from tests.virtual.processes import Process
from tests.virtual.world import World


class JudgedFleet(VirtualFleet):
    def __init__(self, world: World, shape: Shape, log: Callable[[str], None]) -> None:
        super().__init__(world, shape, log)
        self.records, self.reader = Records(self.commands), Reader(world.disks.virtual)
        self.violations: list[Violation] = []
        self.judgements: Counter[str] = Counter()

    def violated(self, promise: str, text: str) -> None:
        """The run ends at its next look. A checker may call this from inside a process."""
        self.log(f"VIOLATION {promise}: {text}")
        self.violations.append(Violation(promise, f"at {self.now:.3f} s, {text}"))

    def judged(self, promise: str, count: int = 1) -> None:
        """A checker has compared something, and would have objected had it been wrong."""
        self.judgements[promise] += count

    def hangs(self, command: Command) -> None:
        self.violated("hang", f"{command} has not ended after {COMMAND_MAX_S:g} s")

    @staticmethod
    def connection_to(host: Member, within_s: float) -> http.client.HTTPSConnection:
        """A connection to a service with the certificate of its own machine. Raises OSError if that
        has none."""
        files = files_in(host.data)
        ca, chain, key = (
            host.env.get(f"STREW_TLS_{name}", path)
            for name, path in (("CA", files.ca), ("CERT", files.certificate), ("KEY", files.key))
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(ca)
        context.load_cert_chain(chain, key)
        return http.client.HTTPSConnection(host.address, timeout=within_s, context=context)

    def start_guest(self) -> Process:
        """Run a node that follows nothing, and that no checker expects."""
        host = self.hosts[GUEST]
        words = ["node", f"--join={self.addresses()}", "--listen=0.0.0.0:7301", "--json"]
        words += [f"--data={host.data}", "--log-format=json"]
        return self._watch(host, host.spawn(*words), [])

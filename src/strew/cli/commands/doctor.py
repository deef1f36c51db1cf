"""`strew doctor`: checks this machine, its connectivity, and the node that runs on it."""

from contextlib import suppress
from dataclasses import asdict
from itertools import chain
from pathlib import Path
from typing import Annotated

from strew.cli.call import command_app
from strew.cli.checks.machine import Level, check_machine
from strew.cli.checks.mirror import check_images
from strew.cli.checks.network import check_network
from strew.cli.checks.node import check_node
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    FleetFlags,
    FollowFlags,
    JoinFlags,
    MirrorFlags,
    NodeFlags,
    StoreFlags,
    Text,
    read_flag,
)
from strew.cli.inputs.local_node import node_configuration
from strew.cli.inputs.own_node import configuration_beside_node
from strew.cli.inputs.parameters import Parameter
from strew.cli.terminal.output import Output
from strew.cli.terminal.text import Style
from strew.content.image import parse_image
from strew.errors import ConfigurationError

app = command_app(
    "doctor",
    "Check the settings and connectivity of this machine. The processes named by --join "
    "test connections to it. If a node runs here, take its settings, and check that it uploads "
    "and downloads. "
    "Container runtimes that have it as their mirror pull a tiny image through it.",
)

_MARKS: dict[Level, tuple[str, Style]] = {
    "ok": ("ok", "good"),
    "warning": ("warn", "warn"),
    "failed": ("FAIL", "bad"),
}

EXIT_FAILED = 1


@app.default
def doctor(
    *,
    image: Annotated[  # no variable: scripts use STREW_IMAGE for the image of strew
        Text,
        Parameter(
            help="Let the container runtimes pull this image of a registry instead.",
            metavar="IMAGE",
        ),
    ] = None,
    file: ConfigFlags = ConfigFlags(),
    client: ClientFlags = ClientFlags(),
    join: JoinFlags = JoinFlags(),
    fleet: FleetFlags = FleetFlags(),
    follow: FollowFlags = FollowFlags(),
    store: StoreFlags = StoreFlags(),
    agent: NodeFlags = NodeFlags(),
    mirrors: MirrorFlags = MirrorFlags(),
    out: Output = Output(),
) -> int:
    """Run all checks. Exit code 1 if one failed."""
    groups = (client, join, fleet, follow, store, agent, mirrors)
    found = configuration_beside_node("node", file, *groups)
    settings = found.settings
    named = read_flag("--image", image, parse_image, None)
    with suppress(ConfigurationError):  # the unit's file is checked only if it is named
        found = node_configuration(Path("/"), file, *groups)
    checks = (check_machine(settings), check_network(settings), check_node(settings))
    findings = []
    for finding in chain(*checks, check_images(found, named)):
        findings.append(finding)
        out.event("finding", **asdict(finding))
        mark, style = _MARKS[finding.level]
        remedy = f"  ({finding.remedy})" if finding.remedy else ""
        out.line(((f"{mark:<6}", style), (f"{finding.check:<12}{finding.detail}{remedy}", "")))
    failed = sum(finding.level == "failed" for finding in findings)
    warnings = sum(finding.level == "warning" for finding in findings)
    out.result(
        able=not failed, failed=failed, warnings=warnings, findings=list(map(asdict, findings))
    )
    return EXIT_FAILED if failed else 0

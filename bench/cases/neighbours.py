"""The two parents and the two children of one node, for bench.cases.in_fleet.

python -m bench.cases.neighbours PORT MANIFEST FILE
"""

import json
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.cases.peers import Neighbour, runs_of
from strew.content.manifest import Manifest
from strew.protocol.messages import PlanMember
from strew.protocol.streams import TREES, Route


def main() -> None:
    port, manifest = int(sys.argv[1]), Manifest.parse(Path(sys.argv[2]).read_bytes())
    fd = os.open(sys.argv[3], os.O_RDONLY)
    parents = [Neighbour(port, manifest, tree) for tree in range(TREES)]
    children = [Neighbour(port, manifest, 0) for _ in range(TREES)]
    print(json.dumps({"type": "linked"}), flush=True)
    for neighbour in (*children, *parents):
        neighbour.join()
    parents[0].route([PlanMember(child.link.node, "127.0.0.1", port) for child in children])
    parents[1].route([])
    for child in children:
        child.wait_for(Route)
    began_s = time.monotonic()
    with ThreadPoolExecutor(2 * TREES) as pool:
        work = [pool.submit(child.receive) for child in children]
        work += [pool.submit(parent.send, fd) for parent in parents]
        runs = sum(each.result() for each in work)
    seconds = time.monotonic() - began_s
    sent_bytes = len(children) * sum(map(manifest.run_bytes, runs_of(manifest, 0)))
    facts = {"seconds": seconds, "runs": runs, "sent_bytes": sent_bytes}
    print(json.dumps({"type": "result", **facts}), flush=True)
    signal.pause()  # the connections stay open until it is ended


if __name__ == "__main__":
    main()

"""Seeds in which a fleet lives for ten years: with trackers for odd seeds, and without for even
ones. In each, all issuers are off for a year.

Every four seeds share all traits of scenarios.py. Only one fault happens at a time. After each, all
members must work again without a person, and whatever was evicted or revoked must stay out;
checker.py lists the promises.

A running fleet goes on in hops of two days, so that no process misses the time for a renewal.
Longer times pass while the whole fleet is off or suspended. Only this family has TLS check the
dates of certificates (`World.checks_dates`), and its trackers take 20 tokens in place of 1,000.
"""

import sys

from tests.fleets.command_line import main
from tests.fleets.lasting.running import Lasting
from tests.fleets.lasting.scenarios import draw_scenario
from tests.support.arguments import derive_arguments_once

MINIMUMS = {
    "a command works on an issuer's machine": 258,
    "a member gets a new version": 354,
    "a member goes on for a year without an issuer": 16,
    "a process that cannot work is not ready": 16,
    "a process that is ready can work": 8,
    "a process that refuses to start names its lost file": 2,
    "a push outlasts a restart": 4,
    "a push works without the first tracker": 12,
    "a token that has ended stays out": 52,
    "a version outlasts its first signature": 2,
    "all work after a full disk": 4,
    "all work after a full table of tokens": 2,
    "all work after a join with wrong clocks": 2,
    "all work after a lock": 4,
    "all work after a lost file": 10,
    "all work after a new authority": 4,
    "all work after a restore": 2,
    "all work after a wrong clock": 4,
    "all work after an absence": 2,
    "all work after ten years": 12,
    "an alert names a signature a week before its end": 2,
    "an alert names a token a week before its end": 2,
    "an evicted machine stays out": 88,
    "rm works on a full disk": 2,
    "the fleet key alone stays out": 63,
}
"""About two thirds of what the fixed seeds judge. Each must reach its tenth year."""

if __name__ == "__main__":
    derive_arguments_once("ls", "lock", "evict", "forget")
    code = main(draw_scenario, module="tests.fleets.lasting", minimums=MINIMUMS, run_class=Lasting)
    sys.exit(code)

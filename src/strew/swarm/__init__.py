"""Schedules the chunks of one artifact on one node, without input or output.

*Push* streams new chunks down two trees that the origin plans. *Pull* brings all other chunks on
request, within a site. A site that cannot keep up with the trees fetches through a gateway
(`sites`). `swarm.swarm` lists the modules, and each constant says what another value would cost.

Push alone would depend on the plan, and on every machine above the receiver. Pull alone costs a
round trip for each chunk, and leaves gaps on uplinks. With both, a failure of push costs time and
never a chunk. The price is that a node must know which chunks are still on their way
(`push.parents`): if it asks too early they come twice, and if it asks too late its link idles.

To see what a mechanism gains, simulate its scenario with and without it, for several seeds:

    strew sim --nodes 60 --chunks 300 --scenario slow10 --seed 1

| scenario | mechanisms that it needs |
|---|---|
| flash | two trees; an origin serves no requests while it streams |
| staggered | late machines follow all others |
| racks4 | zones in plans |
| slow10 | slow machines are left out of plans |
| die10 | reports of lost children; pull when a stream stands still |
| liars | reports of wrong or silent parents |
| update-half | subscriptions name only missing chunks |
| any, with --sites 3x10 | gateways, their windows, and the choice of the site to ask |
"""

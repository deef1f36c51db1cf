"""The part of a swarm that deals with other sites.

| module | job |
|---|---|
| `border` | the neighbours in other sites, and their messages |
| `election` | which machine of this site is its gateway |
| `plan_role` | who makes the plans of this site: the origin, or its gateway |
| `sourcing`, `ranking` | which far neighbours the gateway asks, and for which chunks |
| `bases` | which machines have an earlier version, and which send patches |
| `uplinks` | which sites send too slowly to be asked |
| `importing` | how many requests it keeps open, and when they are late |
| `exporting` | serve the requests of other sites |
| `inlet` | notice a slow link into this zone, or a slow gateway |

Between sites, chunks are requested and not pushed. A plan for the whole fleet would have to know
the rate of every link and who can reach whom, and it would wait for its slowest site. A gateway
needs none of that: it dials out through NAT, sets its own window, and starts at any time.

The price is that a site receives no faster than its gateway. Gateways also learn of each other's
chunks a round trip late, which wastes some of the origin's link among dozens of sites.
"""

"""The part of a swarm that deals with other sites.

| module | job |
|---|---|
| `border` | the neighbours in other sites, and their messages |
| `election` | which machine of this site is its gateway |
| `plan_role` | whose plan this site follows: the origin's, or its gateway's |
| `sourcing`, `ranking` | which far neighbours the gateway asks, and for which chunks |
| `bases` | which machines have an earlier version, and which send patches |
| `uplinks` | which sites send too slowly to be asked |
| `importing` | how many requests it keeps open, and when they are late |
| `exporting` | serve the requests of other sites |
| `inlet` | notice a slow link into this site or zone, or a slow gateway |

The origin's plan covers the sites that keep up. A plan waits for its slowest link and needs
connections in both directions, so a site is *apart* from it if its link is slow or limited, if it
is behind NAT, or if the transfer runs in the background. Such a site elects a gateway, which dials
out through NAT, sets its own window, and starts at any time.

The price is that the site receives no faster than its gateway, and takes from uplinks that a plan
may need. Gateways also learn of each other's chunks a round trip late, which wastes some of the
origin's link among dozens of sites.

The gateway requests its chunks, and subscribes to no stream. With one stream from the best site,
sites that start together each take a copy from the origin. In a chain, all sites wait for the
slowest link.
"""

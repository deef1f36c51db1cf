"""The part of a swarm that deals with other sites (docs/scheduling.md, "Between sites").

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
"""

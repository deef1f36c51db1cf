"""Packing: a chunk travels as a *record*, which is compressed or is a patch against a *base*.

`records` has the format, and `bases` reads earlier versions. A chunk's predecessor in one is found
from the manifests by `alignment`, and from the content by `landmarks`; `earlier` keeps what was
found. `packer` chooses the method. strew.agent.packs decides which chunks travel like that.
`manifests` packs a manifest in the same way.

A packed copy of a version is no artifact of its own. That would need a name, a hold and a gateway,
its size would be known only at its end, and each machine would have to choose between two swarms. A
record is only another form of a chunk, so notices, sites and progress need no change.
The price is that a patch of a few bytes still takes the processor time of a chunk.
"""

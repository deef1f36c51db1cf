"""Packing: a chunk travels as a *record*, which is compressed or is a patch against a *base*.

`records` has the format, and `bases` reads earlier versions. A chunk's predecessor in one is found
from the manifests by `alignment`, and from the content by `landmarks`; `earlier` keeps what was
found. `packer` chooses the method. strew.agent.packs decides which chunks travel like that.
`manifests` packs a manifest in the same way.
"""

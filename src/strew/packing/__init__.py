"""Packing: a chunk travels as a *record*, which is compressed or is a patch against a *base*.

`records` has the format, `bases` reads earlier versions, `alignment` finds a chunk's predecessor in
one, and `packer` chooses the method. strew.agent.packs decides which chunks travel like that.
"""

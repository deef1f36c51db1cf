"""How `strew get` and `strew cp` put an artifact at a target that may have other files.

rules         what the user asks for
target_paths  where the target is, and where strew's hidden files go
survey        which files of the artifact are at the target already
change_set    what is added, replaced, removed and kept aside
aside         the folder of files that are kept aside
merging       carries out a change set
messages      the warnings of a merge
store         `MergingStore`, which joins all of these
"""

"""How `strew get` and `strew cp` put a version at a target that may have other files.

The changed files are written to a hidden *stage*, verified, and renamed. A folder that exists is
never replaced, and an unchanged file is never touched.

rules         what the user asks for
target_paths  where the target is, and where strew's hidden files go
tree          reaches the paths below a target or a stage
metadata      compares and sets permissions, times and owners
runs          lets unchanged files be recognised many at a time
survey        lists the target once, and compares it with the version
change_set    what is added, replaced, removed and kept aside
aside         the folder of files that are kept aside
staging       completes a stage, once its files have their content
marking       the marks that tell the next merge which files are strew's
merging       carries out a change set
messages      the warnings of a merge

These need only the standard library, so that a host of a copy can run them without strew. Three
more work with chunks:

installed     tells an edit from a chmod, by the content
chunk_survey  which chunks are at the target already
store         `MergingStore`, whose `.part` is the stage

A node owns its folder, and replaces it whole. The target of a command is a user's, and may be a
mount point or have a running job in it, so a command moves single files. Files that have left the
source are kept aside, because a path does not say that one version follows another. Only a
published name says that, so `get` deletes the files that it installed for that name.
"""

"""Versions that pods have mounted. The CSI driver (strew.csi) makes the `calls`. The node finds
what a reference means (`resolving`), has it downloaded and holds it (`keeping`), and links its
files in the data folder (`folder`)."""

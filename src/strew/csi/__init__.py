"""A driver of the Container Storage Interface, with which a pod mounts a version that the node of
its machine has. It serves only inline volumes, so it has no controller. gRPC is in the extra `csi`.

The kubelet calls the `server` with `messages`. The `driver` asks the node (strew.agent.volumes),
and makes the `mounts`. It keeps nothing itself, and a mounted volume needs neither process.
`readiness` tells Kubernetes whether it can mount.
"""

# docs/kubernetes.md says how to install the chart.

image:
  # Built with the Dockerfile of the repository, and pushed to a registry of yours.
  repository: strew
  # Give each build a tag of its own. Empty: the chart's appVersion. Between releases all builds have
  # the same one, so pods then pull it at each start.
  tag: ""
  digest: "" # sha256:...; it counts instead of the tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

commonLabels: {} # of all objects and pods

serviceAccount:
  annotations: {} # for example eks.amazonaws.com/role-arn, to read from S3

fleetKey:
  # An optional root secret, which only the trackers get: its holder can let machines in, and publish.
  # Give one of the two when you install. Once you take it out, the key stops counting for good.
  value: "" # 64 hex digits
  existingSecret: "" # a Secret with the key `fleet.key`; after you change it, restart the trackers

# true: the key in fleetKey stops counting, as if it were taken out. Without a key this has no effect.
locked: false

# IPv4 or IPv6. Empty: the first family of the cluster.
ipFamily: ""
clusterDomain: cluster.local

# Certificates in PEM that strew trusts besides the public ones, when it reads from registries and other
# sources: --set-file caBundle=company-ca.pem. The nodes do not see those in containerd's certs.d.
caBundle: ""

sources:
  # A Secret whose keys become variables of serve and of the nodes: HF_TOKEN, AWS_ACCESS_KEY_ID,
  # HTTPS_PROXY, NO_PROXY and so on.
  existingSecret: ""

zones:
  # The label of a machine that names its zone. Empty: no zones. Needs the right to read machines.
  label: topology.kubernetes.io/zone
  # Up to three labels each for the levels above and below it, as in eu/fra/rack7. A label that a
  # machine lacks is skipped. Long levels are shortened, because a zone has at most 64 characters.
  labelsAbove: [topology.kubernetes.io/region]
  labelsBelow: [] # for example [example.com/rack]

serve:
  port: 7300
  # Several trackers need a database. Each has a volume of its own, with all that is published.
  replicas: 1
  database:
    existingSecret: "" # a Secret with the key `url`: postgresql://USER:PASSWORD@HOST/DATABASE
  # Settings of `strew config explain`, for example {keep: 5}. The chart sets {keep-free: 20%}, because
  # the volume may be a folder of a machine's disk. On a disk of its own, less is enough.
  settings: {}
  storage:
    size: 100Gi
    storageClassName: "" # the cluster's default
  resources: {} # empty: requests of 100m and 256Mi
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  extraVolumes: []
  extraVolumeMounts: []

node:
  port: 7301
  # What all machines fetch, as soon as it is published. [] is nothing.
  # The default is everything; with volumes.enabled it is nothing.
  follow: null
  # The chart sets {keep-free: 15%}: a download leaves that free, and versions without pods are deleted
  # below 20 %. The kubelet deletes unused images and evicts pods below 15 %.
  # A version that only just fits leaves the disk at that threshold; a higher keep-free avoids this.
  # Nodes trust the keys that the tracker trusts when they join, and those in `trust`.
  settings: {}
  # On each machine. Pods mount <path>/files to read what was published. A disk of its own is best.
  # A new version replaces these files under running pods, unless the nodes have {layout: releases}.
  path: /var/lib/strew
  # Where SELinux is enforced (OpenShift, RHEL), a pod may write to that path only with {type: spc_t}.
  seLinuxOptions: {}
  resources: {} # empty: requests of 50m and 128Mi
  # The chart adds to these two: only Linux, and no virtual node such as those of Fargate.
  nodeSelector: {}
  affinity: {}
  tolerations:
    - operator: Exists
  # A machine that is short of disk space admits only critical pods, and only the node deletes its files.
  priorityClassName: system-node-critical
  maxUnavailable: 10%
  podLabels: {}
  podAnnotations: {}
  extraVolumes: []
  extraVolumeMounts: []

volumes:
  # Pods mount versions as inline CSI volumes. This adds a privileged container to each node's pod.
  enabled: false
  # The names that the pods of each namespace may mount, for example {shop: ["llm:*"]}.
  # The namespace "*" stands for all.
  namespaces: {}
  kubeletDir: /var/lib/kubelet # k0s: /var/lib/k0s/kubelet
  resources: {} # of that container; empty: requests of 10m and 64Mi

mirror:
  # All machines pull images through their node, and from the registry if it is away or refuses.
  # The runtime has the mirror only while the node answers: switching this off, an upgrade and
  # uninstalling restore its files. CRI-O reads them only when it is reloaded.
  # strew's own image always comes from its registry.
  enabled: false
  runtime: containerd # or cri-o
  # containerd must have it as config_path. k3s: /var/lib/rancher/k3s/agent/etc/containerd/certs.d
  hostsDir: /etc/containerd/certs.d
  # Besides the public ones: HOST, HOST:PORT, or http://HOST:PORT without TLS. For the time
  # when a node is away, the runtime needs its own settings for a registry without TLS.
  # A mirror or cache that replaces a registry: docker.io=https://cache.example.org
  registries: []
  # Private images. skip: they come from their registry. challenge: with each pod's pull secret
  # (containerd only). own: every pod gets what the Secret below can read, without a pull secret.
  private: skip
  existingSecret: "" # of type kubernetes.io/dockerconfigjson
  resources: {} # of the container that writes the runtime's files; empty: requests of 10m and 64Mi

networkPolicy:
  # Lets only these reach serve: the addresses of the machines, and pods that run strew commands or strew-fetch.
  enabled: false
  from: [] # at least one, for example [{ipBlock: {cidr: 10.0.0.0/16}}]

monitoring:
  # All three are for the Prometheus operator and a Grafana with its sidecar.
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
    # A Secret with the key `token`: that of `strew token new --role read --scope '*'`.
    tokenSecret: strew-read
  alerts:
    enabled: false
    labels: {}
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

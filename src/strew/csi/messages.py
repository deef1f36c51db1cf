"""The messages that the kubelet exchanges with the driver, with only the fields that strew uses.

Field numbers are those of csi.proto (CSI 1.x), and of Kubernetes' pluginregistration/v1/api.proto.
"""

from strew.mirrors.runtimes.protobuf import message_classes

_FIELDS: dict[str, dict[int, str]] = {
    "Empty": {},
    "Pair": {1: "string key", 2: "string value"},  # on the wire, a map is a list of these
    "PluginInfo": {1: "string type", 2: "string name", 4: "repeated string supported_versions"},
    "RegistrationStatus": {1: "bool plugin_registered", 2: "string error"},
    "GetPluginInfoResponse": {1: "string name", 2: "string vendor_version"},
    "NodeGetInfoResponse": {1: "string node_id"},
    "VolumeCapability": {2: "Empty mount"},
    "NodePublishVolumeRequest": {
        1: "string volume_id",
        4: "string target_path",
        5: "VolumeCapability volume_capability",
        6: "bool readonly",
        8: "repeated Pair volume_context",
    },
    "NodeUnpublishVolumeRequest": {1: "string volume_id", 2: "string target_path"},
}

MESSAGES = message_classes(_FIELDS)
"""The class of each message, by its name."""

"""The messages that the kubelet exchanges with the driver, with only the fields that strew uses.

Field numbers are those of csi.proto (CSI 1.x), and of Kubernetes' pluginregistration/v1/api.proto.
The classes are made at run time, so no generated code ties strew to one version of protobuf.
"""

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto

_SCALARS = {"string": _Field.TYPE_STRING, "bool": _Field.TYPE_BOOL}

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


def _classes() -> dict[str, Any]:
    file = descriptor_pb2.FileDescriptorProto(name="strew.proto", syntax="proto3")
    for message, fields in _FIELDS.items():
        described = file.message_type.add(name=message)
        for number, text in fields.items():
            *repeated, kind, name = text.split()
            label = _Field.LABEL_REPEATED if repeated else _Field.LABEL_OPTIONAL
            field = described.field.add(name=name, number=number, label=label)
            field.type = _SCALARS.get(kind, _Field.TYPE_MESSAGE)
            if kind not in _SCALARS:
                field.type_name = f".{kind}"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {
        name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in _FIELDS
    }


MESSAGES = _classes()
"""The class of each message, by its name."""

"""Makes the classes of Protocol Buffers messages at run time, so that no generated code ties strew
to one version of protobuf. It needs the extra `csi`."""

from collections.abc import Mapping
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto

_SCALARS = {"string": _Field.TYPE_STRING, "bool": _Field.TYPE_BOOL}


def message_classes(messages: Mapping[str, Mapping[int, str]]) -> dict[str, Any]:
    """The class of each message, by its name. The fields of a message are given by their numbers,
    and written as in a .proto file."""
    file = descriptor_pb2.FileDescriptorProto(name="strew.proto", syntax="proto3")
    for message, fields in messages.items():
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
        name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in messages
    }

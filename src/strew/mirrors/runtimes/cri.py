"""A client of the image service of the Container Runtime Interface, by which the kubelet pulls. It
needs the extra `csi`.

Field numbers are those of runtime/v1/api.proto in Kubernetes' cri-api."""

from pathlib import Path
from typing import Any

import grpc

from strew.errors import UnavailableError
from strew.mirrors.runtimes.protobuf import message_classes

ANSWER_BYTES_MAX = 16 << 20
"""The size limit of an answer, as in the kubelet."""

_MESSAGES = message_classes(
    {
        "ImageSpec": {1: "string image"},
        "Image": {1: "string id"},
        "ListImagesRequest": {},
        "ListImagesResponse": {1: "repeated Image images"},
        "PullImageRequest": {1: "ImageSpec image"},
        "PullImageResponse": {1: "string image_ref"},
        "RemoveImageRequest": {1: "ImageSpec image"},
        "RemoveImageResponse": {},
    }
)


class ImageService:
    """The runtime at a socket. Methods raise UnavailableError with the runtime's own message, or if
    it does not answer within `within_s`."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def image_ids(self, within_s: float) -> set[str]:
        """The ids of all images that the runtime has."""
        return {image.id for image in self._call("ListImages", within_s).images}

    def pull(self, image: str, within_s: float) -> str:
        """Pull an image without a login. Returns its id."""
        return str(self._call("PullImage", within_s, image={"image": image}).image_ref)

    def remove(self, image_id: str, within_s: float) -> None:
        """Delete an image with all its names."""
        self._call("RemoveImage", within_s, image={"image": image_id})

    def _call(self, method: str, within_s: float, **fields: object) -> Any:
        request, response = _MESSAGES[f"{method}Request"], _MESSAGES[f"{method}Response"]
        options = [
            ("grpc.max_receive_message_length", ANSWER_BYTES_MAX),
            ("grpc.default_authority", "localhost"),  # servers in Go may refuse a path as the host
        ]
        with grpc.insecure_channel(f"unix:{self._path}", options) as channel:
            call = channel.unary_unary(
                f"/runtime.v1.ImageService/{method}", request.SerializeToString, response.FromString
            )
            try:
                return call(request(**fields), timeout=within_s)
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
                    reason = f"has not answered within {within_s:.0f} s"
                else:
                    reason = f"failed: {error.details()}"
                raise UnavailableError(f"CRI {reason}") from None

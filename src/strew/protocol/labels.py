"""The labels of a machine, such as `wave=canary`, as settings and messages have them."""

from typing import Annotated

import msgspec

LABELS_MAX = 16

LABEL_PATTERN = r"^[a-z][a-z0-9_-]*=[a-z][a-z0-9_-]*\Z"

LabelText = Annotated[str, msgspec.Meta(pattern=LABEL_PATTERN, max_length=64)]
